//! Identifies the code of a run, from the records that its admission reads anyway.

use crate::keys::PackageKey;
use crate::record::{JarCode, JobSpec, PackageCode, RunCode, RunTemplate, StatedRequest};
use crate::rejection::Rejection;
use crate::view::View;

/// The longest file name that is recorded. A multipart request can have a far longer one.
const MAX_NAME_CHARS: usize = 255;

/// Returns the code of a run. Scope: the key of every package on the spec's class path.
pub(super) fn identify(
    view: &View,
    stated: &StatedRequest,
    spec: &JobSpec,
    jar_name: Option<&str>,
) -> Result<RunCode, Rejection> {
    let name = jar_name.map(|name| name.chars().take(MAX_NAME_CHARS).collect());
    let jar = stated.jar_digest.clone().map(|digest| JarCode { name, digest, extra: Default::default() });
    let mut packages = Vec::new();
    for package in &spec.class_path {
        // With another operation id, the version was created again and may have other files.
        let record = view.get(&PackageKey::new(&package.id))?.filter(|record| record.op == package.op);
        let code = PackageCode {
            name: package.id.name.clone(),
            version: package.id.version.clone(),
            digest: record.and_then(|record| record.value.manifest),
            extra: Default::default(),
        };
        if !packages.contains(&code) {
            packages.push(code);
        }
    }
    Ok(RunCode { jar, packages, extra: Default::default() })
}

impl RunTemplate {
    /// Returns the code that a run of this template records. Scope: the key of each of its packages.
    pub fn code(&self, view: &View) -> Result<RunCode, Rejection> {
        identify(view, &self.stated, &self.spec, Some(&self.jar_name))
    }
}
