//! Changes clusters under load with `metactl cluster`, over a real sshd (`raft-tests/conformance/operations`).

use std::path::Path;

use super::{Ended, flink::binaries, has, place, scripts};
use crate::{releases, tools};

/// Starts each kind of installation on the latest release. The short form starts one on this version.
pub(super) fn run(is_short: bool) -> anyhow::Result<Ended> {
    let missing = ["python3", "ssh", "ip", "nsenter", "unshare"].into_iter().find(|program| !has(program));
    if let Some(program) = missing.or((!Path::new("/usr/sbin/sshd").exists()).then_some("sshd")) {
        return Ok(Ended::Lacks(format!("no {program}")));
    }
    if tools::output(&mut tools::program("id", &["-u"]))?.trim() != "0" {
        return Ok(Ended::Lacks("not root".to_owned()));
    }
    let mut campaign = tools::program("python3", &["-B"]);
    campaign.arg(scripts().join("operations/campaign.py")).arg(place().join("operations")).arg(binaries()?);
    if !is_short {
        // The part `mixed` builds the same commit there.
        let old = place().join("mixed").join(&releases::LATEST[..7]);
        if let Err(lacking) = releases::check_out(&old, releases::LATEST) {
            return Ok(Ended::Lacks(lacking));
        }
        campaign.arg(releases::build(&old, false)?).arg(old.join("source"));
    }
    tools::run(&mut campaign)?;
    Ok(Ended::Passed)
}
