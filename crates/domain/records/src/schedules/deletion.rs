//! Deletes a schedule, and lets a new one of its name continue its record.

use super::change::{ScheduleChanged, ScheduleRequest};
use crate::keys::{DeletedScheduleKey, PinKey, ScheduleKey};
use crate::ownership::Owned as _;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{DeletedSchedule, Schedule, SkipReason};
use crate::rejection::Rejection;
use crate::view::View;

fn deleted() -> (SkipReason, String) {
    (SkipReason::Changed, "the schedule was deleted".to_owned())
}

pub(super) fn delete(view: &View, request: &ScheduleRequest) -> Result<Plan<ScheduleChanged>, Rejection> {
    let (key, holder) = (ScheduleKey::new(&request.name), Schedule::pin_holder(&request.name));
    request.actor.check(view, &key)?;
    let (mut txn, mut changed) =
        (TxnBuilder::new().if_unchanged_since(view, &key).delete(&key), ScheduleChanged::default());
    let pins: Vec<PinKey> = if view.is_damaged(&key)? {
        view.keys::<PinKey>()?.into_iter().filter(|pin| pin.job == holder).collect()
    } else {
        // After a lost response, the record is gone.
        let Some(mut record) = view.get(&key)?.map(|stored| stored.value) else {
            return Ok(Plan::already(changed));
        };
        let pins = record.pinned().iter().map(|package| PinKey::new(package, &holder)).collect();
        if let Ok(table) = record.timetable() {
            record.resume(&table, request.now_ms);
            changed.warnings = record.withdraw(&table, &deleted(), request.now_ms);
            let Schedule { policy, handled_ms, next_ms, sequence, history, ledger, ownership, extra, .. } =
                record;
            let remains =
                DeletedSchedule { policy, handled_ms, next_ms, sequence, history, ledger, ownership, extra };
            txn = txn.put_leased(&DeletedScheduleKey::new(&request.name), &remains, request.retention);
        }
        pins
    };
    Ok(pins.iter().fold(txn, TxnBuilder::delete).returning(changed))
}

impl Schedule {
    /// Makes a new schedule continue a deleted one, if both have the same owner. The caller then sets its policy.
    pub(super) fn adopt(&mut self, view: &View, request: &ScheduleRequest) -> Result<(), Rejection> {
        let remains = view.readable(&DeletedScheduleKey::new(&request.name))?;
        let Some(remains) = remains.filter(|it| it.owned_by() == self.owned_by()) else {
            return Ok(());
        };
        let DeletedSchedule { policy, handled_ms, next_ms, sequence, history, ledger, .. } = remains.value;
        *self = Self { policy, handled_ms, next_ms, sequence, history, ledger, ..self.clone() };
        self.outdated = self.active_jobs().cloned().collect();
        self.skip_until(&self.timetable()?, request.now_ms, deleted(), request.now_ms);
        Ok(())
    }
}
