//! Compares the TLS files that processes report to have loaded with those of the cluster directory.

use std::collections::BTreeMap;
use std::path::Path;

use ctl_client::exit::Failure;
use records::record::SecurityStatus;
use tls_kit::{Setting, Tls, TlsOptions};

use crate::setup::{Location, members};

/// The fingerprints of a certificate, its CAs and their revocations, as in [`SecurityStatus::loaded`].
pub(crate) type Fingerprints = [String; 3];

const PARTS: [&str; 3] = ["certificate", "CAs", "revocations"];

/// Reads the files that a process should have.
pub(crate) fn expected(directory: &Path, name: &str) -> Result<Fingerprints, Failure> {
    let folder = directory.join("processes").join(name);
    let file = |name: &str| Setting::new(name, folder.join(name));
    let mut options = TlsOptions::default();
    [options.cert, options.key, options.ca, options.crl] =
        ["tls.crt", "tls.key", "ca.crt", "crl.pem"].map(file);
    options.allow_expired = true;
    let loaded = Tls::load(options).map_err(|error| Failure::failed(error.to_string()))?.fingerprints();
    let loaded = loaded.ok_or_else(|| Failure::of_file(&folder, "its files have changed meanwhile"))?;
    Ok([loaded.certificate, loaded.ca, loaded.crl])
}

/// Names the parts in which `loaded` differs.
pub(crate) fn difference(expected: &Fingerprints, loaded: &Fingerprints) -> Option<String> {
    let parts: Vec<_> =
        (0..PARTS.len()).filter(|&at| expected[at] != loaded[at]).map(|at| PARTS[at]).collect();
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// Warns of each process that lacks the current files of this machine's cluster directory. Without that, it can only
/// tell that processes disagree.
pub fn warnings(statuses: &[(String, SecurityStatus)]) -> Vec<String> {
    let reports: Vec<_> = statuses
        .iter()
        .filter_map(|(name, it)| {
            Some((name, it.loaded.as_ref().filter(|[certificate, ..]| !certificate.is_empty())?))
        })
        .collect();
    let directory = Location::of_environment().path().ok().filter(|_| !reports.is_empty());
    let listed = directory.as_deref().and_then(|it| members::listed(it).ok()).unwrap_or_default();
    let expect = |name: &String| {
        listed.iter().find(|process| process.name == *name)?;
        expected(directory.as_deref()?, name).ok()
    };
    let pairs: Vec<_> =
        reports.iter().filter_map(|&(name, loaded)| Some((name, expect(name)?, loaded))).collect();
    // The directory may be another cluster's.
    if pairs.iter().any(|(_, expected, loaded)| expected[0] == loaded[0] || expected[1] == loaded[1]) {
        let warning = |(name, expected, loaded): &(&String, Fingerprints, &Fingerprints)| {
            let parts = difference(expected, loaded)?;
            Some(format!("{name} has not loaded the current {parts}: run metactl cluster push"))
        };
        return pairs.iter().filter_map(warning).collect();
    }
    (1..PARTS.len()).filter_map(|part| disagreement(&reports, part)).collect()
}

fn disagreement(reports: &[(&String, &Fingerprints)], part: usize) -> Option<String> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for (name, loaded) in reports {
        groups.entry(&loaded[part]).or_default().push(name);
    }
    let groups: Vec<_> = groups.values().map(|names| names.join(", ")).collect();
    (groups.len() > 1).then(|| {
        format!(
            "processes have loaded different {} ({}): run metactl cluster push",
            PARTS[part],
            groups.join("; ")
        )
    })
}
