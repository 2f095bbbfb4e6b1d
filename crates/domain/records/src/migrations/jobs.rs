//! Completes a job of the first release, which named the dispatcher that admitted the job only in its run.

use crate::keys::{RunKey, RunTokenKey};
use crate::names::JobId;
use crate::record::Job;
use crate::view::View;

/// True if the job's timeline is complete only in a view that has its run ([`crate::Scope::run`]).
pub fn needs_its_run(job: &Job) -> bool {
    job.accepted_by.is_none()
}

impl Job {
    /// Takes what the job lacks from its run or its token, if the view has one of them.
    pub(crate) fn complete_from_run(&mut self, view: &View, id: &JobId) {
        if !needs_its_run(self) {
            return;
        }
        let run = view.readable(&RunKey::new(&self.trigger)).ok().flatten();
        let token = view.readable(&RunTokenKey::new(&self.trigger)).ok().flatten();
        let of_run = run.map(|run| (run.value.job, run.value.accepted_by));
        let of_token = token.map(|token| (token.value.job, token.value.accepted_by));
        if let Some((job, dispatcher)) = of_run.or(of_token)
            && job == *id
            && !dispatcher.is_empty()
        {
            self.accepted_by = Some(dispatcher);
        }
    }
}
