//! Adapts the released functions of [`crate::runs`].

use meta_types::LeaseId;

use crate::ownership::Actor;
use crate::record::{Capabilities, JobSpec, Labels, NodeRef, StatedRequest};
use crate::runs::{Admission, Admitted, Lookup, admit_run, find_admitted};
use crate::{JobId, Plan, Rejection, TriggerId, View};

#[deprecated(note = "use `Admission`")]
#[derive(Debug, Clone)]
pub struct Admit {
    pub trigger: TriggerId,
    pub stated: StatedRequest,
    pub job: JobId,
    pub spec: JobSpec,
    pub dispatcher: NodeRef,
    pub lease: LeaseId,
    pub hidden: bool,
    pub now_ms: u64,
}

#[deprecated(note = "use `Admitted`")]
pub type Earlier = Admitted;

#[deprecated(note = "use `find_admitted`")]
pub fn lookup(
    view: &View,
    trigger: &TriggerId,
    stated: &StatedRequest,
) -> Result<Option<Earlier>, Rejection> {
    lookup_labeled(view, trigger, stated, &Labels::default())
}

#[deprecated(note = "use `find_admitted`")]
pub fn lookup_labeled(
    view: &View,
    trigger: &TriggerId,
    stated: &StatedRequest,
    labels: &Labels,
) -> Result<Option<Earlier>, Rejection> {
    find_admitted(view, Lookup::new(trigger, stated, &labels.clone().into(), &Actor::ANONYMOUS))
}

#[deprecated(note = "use `admit_run`")]
pub fn admit(view: &View, request: &Admit) -> Result<Plan<Admitted>, Rejection> {
    admit_requiring(view, request, &Capabilities::default())
}

#[deprecated(note = "use `admit_run`")]
pub fn admit_requiring(
    view: &View,
    request: &Admit,
    required: &Capabilities,
) -> Result<Plan<Admitted>, Rejection> {
    admit_as(view, request, required, &Actor::ANONYMOUS)
}

#[deprecated(note = "use `admit_run`")]
pub fn admit_as(
    view: &View,
    request: &Admit,
    required: &Capabilities,
    actor: &Actor,
) -> Result<Plan<Admitted>, Rejection> {
    admit_labeled(view, request, required, actor, &Labels::default())
}

#[deprecated(note = "use `admit_run`")]
pub fn admit_labeled(
    view: &View,
    request: &Admit,
    required: &Capabilities,
    actor: &Actor,
    labels: &Labels,
) -> Result<Plan<Admitted>, Rejection> {
    let Admit { trigger, stated, job, spec, dispatcher, lease, hidden, now_ms } = request.clone();
    let (options, actor, requires) = (labels.clone().into(), actor.clone(), required.clone());
    admit_run(
        view,
        &Admission {
            readable_state: Default::default(),
            started_by: None,
            jar_name: None,
            state_name: None,
            failed_on: Default::default(),
            rights_of: None,
            membership: None,
            state_policy: Default::default(),
            pin_holder: None,
            is_held: false,
            is_check: false,
            state_check: None,
            graph_slots: 0,
            scaling: Default::default(),
            trigger,
            stated,
            options,
            actor,
            requires,
            job,
            spec,
            dispatcher,
            lease,
            hidden,
            now_ms,
        },
    )
}
