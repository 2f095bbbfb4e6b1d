//! When a process may register: not in a frozen cluster, and not while another one holds its name. Until then nothing is
//! granted and nothing written; a watch says when to look again.

use std::time::Duration;

use meta_client::Kv;
use records::nodes::{Register, register};
use records::record::Node;
use records::{Failure, Scope, View};

use crate::node::changes::change_after;

/// Without a word from the watch it is looked again after so long.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Returns once `node` may register as `name`. Until then `waiting` hears why, and the log does, once for each reason.
pub async fn until_free(kv: &dyn Kv, name: &str, node: &Node, waiting: impl Fn(&str)) -> Result<(), Failure> {
    // Only to be asked about: nobody carries out its plan.
    let params = Register { name: name.to_owned(), node: node.clone(), lease: 0 };
    let mut said = String::new();
    loop {
        let scope = Scope::registration();
        let view = View::load(kv, scope.clone()).await?;
        let Err(refusal) = register(&view, &params) else { return Ok(()) };
        let why = refusal.to_string();
        waiting(&why);
        if said != why {
            tracing::warn!(node = name, why, "not registered yet; waiting");
            said = why;
        }
        // Either way it is looked again.
        let _ = tokio::time::timeout(LOOK_EVERY, change_after(kv, &scope, view.revision())).await;
    }
}
