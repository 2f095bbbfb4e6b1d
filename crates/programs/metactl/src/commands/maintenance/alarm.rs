//! Implements `metactl alarm`: lists and clears the alarms that block writes.

use clap::Subcommand;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, OK},
    show,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use serde_json::json;

const EXAMPLES: &str = "\
NOSPACE means that a disk or the quota is full. It clears automatically once there is free space.
CORRUPT means that the replicas' states differ and no majority agrees. Compare them with metactl endpoint hashkv
--cluster, remove the replica that is wrong, then run metactl alarm disarm.";

/// List and clear the alarms that block writes.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Alarm {
    /// List the active alarms.
    List,
    /// Clear all alarms, except those that clear automatically.
    Disarm,
}

impl Alarm {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let store = Store::connect(globals).await?;
        let raised = send(&store, AlarmAction::Get, &pb::AlarmMember::default()).await?;
        if matches!(self, Self::List) {
            return print(globals, &raised);
        }
        let mut cleared = Vec::new();
        for alarm in &raised {
            cleared.extend(send(&store, AlarmAction::Deactivate, alarm).await?);
        }
        print(globals, &cleared)
    }
}

/// Sends an alarm request, and returns the alarms that it listed or changed.
pub(crate) async fn send(
    store: &Store,
    action: AlarmAction,
    alarm: &pb::AlarmMember,
) -> Result<Vec<pb::AlarmMember>, ctl_client::exit::Failure> {
    let request = pb::AlarmRequest { action: action.into(), member_id: alarm.member_id, alarm: alarm.alarm };
    Ok(store.call("alarm list", store.maintenance().alarm(request)).await?.alarms)
}

fn print(globals: &Globals, alarms: &[pb::AlarmMember]) -> CommandResult {
    if globals.json() {
        let alarms: Vec<_> = alarms
            .iter()
            .map(|alarm| json!({ "memberID": alarm.member_id, "alarm": alarm.alarm().as_str_name() }))
            .collect();
        show::json_line(&json!(alarms))?;
        return Ok(OK);
    }
    for alarm in alarms {
        show::line(format_args!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm().as_str_name()))?;
    }
    Ok(OK)
}
