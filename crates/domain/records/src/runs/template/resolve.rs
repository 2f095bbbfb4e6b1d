//! Resolves the packages that a template names without a version again, to their newest releases.

use super::MAX_PACKAGES;
use crate::audience::Audience;
use crate::names::{JobId, LATEST};
use crate::packages::resolve_for;
use crate::record::RunTemplate;
use crate::rejection::{Class, Rejection};
use crate::view::{Scope, View};

/// Returns the name in `NAME` or `NAME:latest`.
pub(super) fn unversioned_name(text: &str) -> Option<&str> {
    let (name, version) = text.split_once(':').unwrap_or((text, LATEST));
    (version == LATEST).then_some(name)
}

impl RunTemplate {
    /// Adds the input of [`Self::resolved_again`], and of [`Self::pin`] for the run that it returns.
    pub(crate) fn add_versions(&self, scope: Scope, holder: &JobId) -> Scope {
        let stated = self.options.packages_with(&self.stated);
        let names = stated.iter().filter_map(|text| unversioned_name(text));
        names.take(MAX_PACKAGES).fold(self.add_packages(scope, holder), Scope::and_versions)
    }

    /// Returns the run with the newest READY release of each package that it names without a version. A package that has
    /// no such release keeps its version. Scope: [`Self::add_versions`].
    // `requires` stays, because it is the JAR's. Admission adds what the packages require.
    pub(crate) fn resolved_again(&self, view: &View, audience: &Audience) -> Result<Self, Rejection> {
        let mut run = self.clone();
        for (text, package) in self.options.packages_with(&self.stated).iter().zip(&mut run.spec.class_path) {
            let Some(name) = unversioned_name(text) else { continue };
            match resolve_for(view, name, audience) {
                Ok(newest) => *package = newest,
                Err(rejection) if rejection.class == Class::NotFound => {}
                Err(rejection) => return Err(rejection),
            }
        }
        if let Some(first) = run.spec.class_path.first().filter(|_| !self.spec.has_jar()) {
            run.spec.program = first.clone();
        }
        Ok(run)
    }
}
