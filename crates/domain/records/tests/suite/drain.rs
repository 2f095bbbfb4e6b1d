//! Tests that a draining or stopping node takes no new jobs, and that its jobs move to other nodes.

use records::jobs::{self, Driven};
use records::record::JobState;
use records::{Class, nodes, testing};

use crate::failover::{OneJobCluster, cluster_with_job};
use crate::world::{LATER_MS, NOW_MS, Proc, drive_request, job};

impl OneJobCluster {
    fn other_node(&self, than: &Proc) -> &Proc {
        if than.me == self.a.me { &self.b } else { &self.a }
    }

    fn drain(&self, node: &Proc) {
        self.world.must(|view| nodes::drain(view, &node.me.node, NOW_MS, None));
    }
}

#[test]
fn a_draining_node_claims_nothing_and_its_placed_job_moves_at_once() {
    let cluster = cluster_with_job();
    let node = cluster.place_job().clone();
    let late = testing::claim(&cluster.world.view(), &job(1), &node.me, node.lease).unwrap();
    cluster.drain(&node);
    assert!(cluster.world.commit(late).is_none(), "a claim that was planned before the drain must fail");
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &job(1), &node.me, node.lease));
    assert_eq!(rejection.class, Class::NotYet);
    let other = cluster.other_node(&node).clone();
    assert_eq!(cluster.place_job().me, other.me);
    // The last node is drained too. The job waits instead of failing.
    cluster.drain(&other);
    let wait_reason = "every server node is being drained, is stopping or has no Java";
    let drive = || cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    assert_eq!(drive(), Driven::Waiting(wait_reason.into()));
    cluster.world.must(|view| nodes::cancel_drain(view, &other.me.node));
    assert_eq!(cluster.place_job().me, other.me);
    cluster.world.launch(&job(1), &other);
}

/// A job that is drained from the only node waits for a node and does not count as ended.
#[test]
fn a_job_that_leaves_the_only_node_waits() {
    let cluster = cluster_with_job();
    let node = cluster.place_job().clone();
    cluster.world.kill(cluster.other_node(&node));
    let epoch = cluster.world.launch(&job(1), &node);
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    cluster.drain(&node);
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node is being drained", NOW_MS))
    });
    let drive = || cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    assert!(matches!(drive(), Driven::Waiting(_)));
    assert_eq!(cluster.state(), JobState::Restarting);
    cluster.world.must(|view| nodes::cancel_drain(view, &node.me.node));
    cluster.world.launch(&job(1), cluster.place_job());
    assert_eq!(jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().job.attempt, 2);
}

#[test]
fn only_a_live_node_that_runs_jobs_can_be_drained() {
    let cluster = cluster_with_job();
    // There is no node `c`, so the error lists the nodes. `d` is a dispatcher.
    let rejection = cluster.world.rejection_of(|view| nodes::drain(view, "c", NOW_MS, None));
    assert_eq!(rejection.class, Class::NotFound, "{rejection}");
    assert!(rejection.text.contains("a, b"), "{rejection}");
    let rejection = cluster.world.rejection_of(|view| nodes::drain(view, "d", NOW_MS, None));
    assert_eq!(rejection.class, Class::WrongState);
    assert!(rejection.text.contains("runs no jobs"));
    // Draining is idempotent.
    cluster.drain(&cluster.a);
    cluster.drain(&cluster.a);
    // The drain outlives the node's process, and can be cancelled while the node is down. Cancelling is idempotent.
    cluster.world.kill(&cluster.a);
    cluster.world.must(|view| nodes::cancel_drain(view, "a"));
    cluster.world.must(|view| nodes::cancel_drain(view, "a"));
    assert!(!nodes::is_draining(&cluster.world.view(), "a").unwrap());
}

#[test]
fn a_stopping_node_claims_nothing() {
    let cluster = cluster_with_job();
    let node = cluster.place_job().clone();
    cluster.world.must(|view| nodes::say_stopping(view, &node.me));
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &job(1), &node.me, node.lease));
    assert_eq!(rejection.class, Class::NotYet);
}

#[test]
fn a_job_that_a_stopping_node_releases_is_placed_on_another_node() {
    let cluster = cluster_with_job();
    let node = cluster.place_job().clone();
    let epoch = cluster.world.launch(&job(1), &node);
    // The report is idempotent.
    cluster.world.must(|view| nodes::say_stopping(view, &node.me));
    cluster.world.must(|view| nodes::say_stopping(view, &node.me));
    cluster
        .world
        .must(|view| jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node is stopping", NOW_MS)));
    let other = cluster.other_node(&node).clone();
    assert_eq!(
        cluster.place_job().me,
        other.me,
        "the stopping node is still registered, but must not be chosen"
    );
    // The registration still expires with its lease. The node's next incarnation is not stopping.
    cluster.world.kill(&node);
    assert_eq!(cluster.world.rejection_of(|view| nodes::say_stopping(view, &node.me)).class, Class::Fenced);
    let restarted = cluster.world.node(&node.me.node);
    cluster.world.kill(&other);
    let drive = cluster.world.must(|view| jobs::drive(view, &drive_request(&job(1))));
    assert_eq!(drive, Driven::Placed(restarted.me));
}
