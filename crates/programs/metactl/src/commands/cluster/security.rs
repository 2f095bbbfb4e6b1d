//! Summarizes for `cluster status` how the processes protect their ports, and what needs attention.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use ctl_client::{
    cli::Globals,
    client::{RawStore, quorum::Census},
    exit::Failure,
    show,
};
use etcd_api::pb::etcdserverpb as pb;
use records::{View, keys::NodeKey, record::SecurityStatus};
use serde_json::{Value, json};
use tonic::Code;

const DAY_SECONDS: i64 = 24 * 3600;
/// How long before a certificate expires the warning appears.
const WARN_DAYS: i64 = 30;

const REPLICA: &str = "replica";
const DISPATCHER: &str = "dispatcher";
const NODE: &str = "node";

struct Process {
    role: &'static str,
    name: String,
    status: SecurityStatus,
    /// Why a node cannot isolate its jobs.
    isolation_warning: Option<String>,
}

/// The security of every process that responded or is registered.
pub(crate) struct Summary {
    processes: Vec<Process>,
    /// `None` if the request has failed, and through a dispatcher, which may not ask.
    store_auth: Option<bool>,
    /// When this client's certificate expires, in seconds since 1970.
    client_expires: Option<i64>,
}

impl Summary {
    /// Builds the summary from the replicas' responses and the node records.
    pub(crate) async fn collect(
        globals: &Globals,
        store: &RawStore,
        census: &Census,
        view: &View,
    ) -> Result<Self, Failure> {
        let mut processes = Vec::new();
        for (member, _) in &census.members {
            if let Some(status) = census.security.get(&member.id) {
                let (name, status) = (member.name.clone(), status.clone());
                processes.push(Process { role: REPLICA, name, status, isolation_warning: None });
            }
        }
        for (key, node) in view.all::<NodeKey>()? {
            processes.push(Process {
                role: if node.is_dispatcher() { DISPATCHER } else { NODE },
                name: key.node,
                status: node.security.clone(),
                isolation_warning: node.isolation_warning.clone(),
            });
        }
        let store_auth = match store {
            RawStore::Rest { .. } => None,
            RawStore::Replica(store) => match store.auth().auth_status(pb::AuthStatusRequest {}).await {
                Ok(response) => Some(response.get_ref().enabled),
                // Once authentication is enabled, only root may read its status.
                Err(status) => (status.code() == Code::PermissionDenied).then_some(true),
            },
        };
        let client_expires =
            globals.tls.identity().and_then(|own| own.not_after.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            processes,
            store_auth,
            client_expires: client_expires.map(|end| end.as_secs().cast_signed()),
        })
    }

    /// Replicas enforce it.
    pub(crate) fn has_node_identity(&self) -> bool {
        self.processes.iter().all(|process| process.role != REPLICA || process.status.node_identity)
    }

    pub(crate) fn is_secured(&self) -> bool {
        !self.processes.is_empty() && self.processes.iter().all(|process| process.status.secured)
    }

    /// Returns the text of the `security:` line.
    pub(crate) fn verdict(&self) -> String {
        let count =
            |has: fn(&SecurityStatus) -> bool| self.processes.iter().filter(|it| has(&it.status)).count();
        let all = self.processes.len();
        match (count(|it| it.secured), count(|it| it.tls.as_deref().is_some_and(|mode| mode != "off"))) {
            _ if self.is_secured() => "secured".to_owned(),
            (0, 0) => "not secured".to_owned(),
            (0, tls) => format!("not secured; {tls} of {all} processes have TLS"),
            (secured, _) => format!("not secured; {secured} of {all} processes have security.enable"),
        }
    }

    /// Returns the `security` field of the JSON output.
    pub(crate) fn to_json(&self) -> Value {
        let process = |Process { role, name, status, .. }: &Process| {
            json!({
                "name": name, "role": role, "secured": status.secured, "tls": status.tls.as_deref().unwrap_or("off"),
                "certificate-expires": status.certificate_expires.map(time), "ca-expires": status.ca_expires.map(time),
            })
        };
        let processes: Vec<_> = self.processes.iter().map(process).collect();
        json!({ "secured": self.is_secured(), "store-auth": self.store_auth, "processes": processes })
    }

    /// Returns the warnings that apply at `now`, in seconds since 1970.
    pub(crate) fn warnings(&self, now: i64) -> Vec<String> {
        let isolation = self.processes.iter().filter_map(|process| {
            let reason = show::one_line(process.isolation_warning.as_ref()?);
            Some(format!("node {} does not fully isolate jobs: {reason}", process.name))
        });
        self.open_ports().into_iter().chain(self.expiries(now)).chain(isolation).collect()
    }

    /// Warns about ports that bypass the protection that an operator has enabled elsewhere.
    fn open_ports(&self) -> Vec<String> {
        let premise = match self.processes.iter().any(|process| process.status.secured) {
            true => "other processes are secured",
            false if self.store_auth == Some(true) => "store authentication is enabled",
            false => return Vec::new(),
        };
        let ports = [
            (REPLICA, "peer port", "read the whole store, including password hashes"),
            (DISPATCHER, "REST port", "run code"),
            (NODE, "node port", "upload code and read packages and job output"),
        ];
        let warning = |(role, port, exposure)| {
            let is_open = |it: &&Process| it.role == role && !it.status.secured && !it.status.peer_auth;
            let open: Vec<_> = self.processes.iter().filter(is_open).map(|it| it.name.as_str()).collect();
            (!open.is_empty()).then(|| {
                format!(
                    "{premise}, but any client of the {port} of {} can {exposure}: set security.enable",
                    open.join(", ")
                )
            })
        };
        ports.into_iter().filter_map(warning).collect()
    }

    pub(crate) fn expiries(&self, now: i64) -> Vec<String> {
        let is_near = |end: &i64| end.saturating_sub(now) <= WARN_DAYS * DAY_SECONDS;
        let (mut warnings, mut cas) = (Vec::new(), BTreeMap::<i64, Vec<&str>>::new());
        for Process { role, name, status, .. } in &self.processes {
            if let Some(end) = status.certificate_expires.filter(is_near) {
                warnings.push(format!("the certificate of {role} {name} {}: renew it", expiry(end, now)));
            }
            if let Some(end) = status.ca_expires.filter(is_near) {
                cas.entry(end).or_default().push(name);
            }
        }
        for (end, names) in cas {
            warnings.push(format!("the CA of {} {}: move to a new CA", names.join(", "), expiry(end, now)));
        }
        if let Some(end) = self.client_expires.filter(is_near) {
            warnings.push(format!("your client certificate {}: renew it", expiry(end, now)));
        }
        warnings
    }
}

fn time(seconds: i64) -> String {
    show::time(u64::try_from(seconds).unwrap_or_default().saturating_mul(1000))
}

fn expiry(end: i64, now: i64) -> String {
    match end.saturating_sub(now) {
        ..=0 => format!("expired at {}", time(end)),
        left if left < 2 * DAY_SECONDS => format!("expires at {}", time(end)),
        left => format!("expires in {} days, at {}", left / DAY_SECONDS, time(end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(store_auth: bool, processes: &[(&'static str, &str, Value)]) -> Summary {
        let process = |(role, name, status): &(&'static str, &str, Value)| Process {
            role,
            name: (*name).to_owned(),
            status: serde_json::from_value(status.clone()).unwrap(),
            isolation_warning: status["isolation"].as_str().map(str::to_owned),
        };
        Summary {
            processes: processes.iter().map(process).collect(),
            store_auth: Some(store_auth),
            client_expires: None,
        }
    }

    #[test]
    fn warnings_start_30_days_before_expiry_and_name_a_shared_ca_once() {
        let (certificate, ca) = (100 * DAY_SECONDS, 200 * DAY_SECONDS);
        let r1 = json!({ "secured": true, "certificate_expires": certificate, "ca_expires": ca });
        let summary =
            summary(true, &[(REPLICA, "r1", r1), (NODE, "n1", json!({ "secured": true, "ca_expires": ca }))]);
        assert_eq!(summary.verdict(), "secured");
        assert_eq!(summary.warnings(70 * DAY_SECONDS - 1), [""; 0]);
        assert!(
            summary.warnings(70 * DAY_SECONDS)[0]
                .starts_with("the certificate of replica r1 expires in 30 days")
        );
        let late = summary.warnings(190 * DAY_SECONDS);
        assert!(late.len() == 2 && late[0].contains("r1 expired at"), "{late:?}");
        assert!(late[1].starts_with("the CA of r1, n1 expires in 10 days"), "{late:?}");
    }

    #[test]
    fn an_open_port_is_a_warning_only_beside_a_protected_one() {
        let mut processes = vec![
            (REPLICA, "r1", json!({})),
            (REPLICA, "r2", json!({ "tls": "require", "peer_auth": true })),
            (DISPATCHER, "d1", json!({ "tls": "require" })),
        ];
        assert_eq!(summary(false, &processes).warnings(0), [""; 0]);
        assert_eq!(summary(false, &processes).verdict(), "not secured; 2 of 3 processes have TLS");
        let warnings = summary(true, &processes).warnings(0);
        assert!(warnings[0].contains("peer port of r1 can") && warnings[1].contains("REST port of d1 can"));
        processes.push((NODE, "n1", json!({ "secured": true, "isolation": "no namespaces" })));
        let warnings = summary(false, &processes).warnings(0);
        assert!(warnings[0].starts_with("other processes are secured"), "{warnings:?}");
        assert_eq!(warnings[2], "node n1 does not fully isolate jobs: no namespaces");
    }
}
