//! Tests `Gate`, the fair concurrency limiter, on Tokio's paused clock. `Gate::new(permits, spare)` has `permits` that
//! any caller may take, and `spare` permits that only callers below their fair share may borrow.

use tokio::task::{JoinHandle, JoinSet, yield_now};
use tokio::time::timeout;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const WAIT: Wait = Wait::at_most(Duration::from_secs(5));

/// Tries `count` times to acquire a permit without waiting, and returns the permits that it got.
async fn hold(gate: &Gate, caller: &str, count: usize) -> Vec<Permit> {
    let mut permits = Vec::new();
    for _ in 0..count {
        permits.extend(gate.acquire(Flow::of(caller), Wait::at_most(Duration::ZERO)).await);
    }
    permits
}

/// Starts a request that holds its permit for `work`. The task returns how long the request waited: as `Ok` if it got a
/// permit, and as `Err` if it was rejected.
fn request(gate: &Gate, caller: &str, wait: Wait, work: Duration) -> JoinHandle<Result<Duration, Duration>> {
    let (gate, flow, start) = (gate.clone(), Flow::of(caller), Instant::now());
    tokio::spawn(async move {
        let _permit = gate.acquire(flow, wait).await.map_err(|_| start.elapsed())?;
        let waited = start.elapsed();
        sleep(work).await;
        Ok(waited)
    })
}

fn assert_idle(gate: &Gate) {
    let state = gate.0.lock();
    assert!(state.held == 0 && state.flows.is_empty() && state.congestion.is_none(), "{state:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lone_caller_gets_all_permits_and_later_callers_borrow_spare_ones() {
    let gate = Gate::new(64, 8);
    let mut held = Vec::new();
    for (caller, expected) in [("a", 64), ("b", 4), ("c", 2), ("d", 1), ("e", 1), ("f", 0)] {
        held.push(hold(&gate, caller, 100).await);
        assert_eq!(held.last().unwrap().len(), expected, "{caller}");
    }
    held.clear();
    assert_idle(&gate);
}

#[tokio::test(start_paused = true)]
async fn a_light_caller_borrows_past_the_backlog_of_a_caller_that_never_finishes() {
    let gate = Gate::new(8, 2);
    let _slow: Vec<_> = (0..20).map(|_| request(&gate, "slow", WAIT, 600 * SECOND)).collect();
    let light: Vec<_> = (0..3).map(|_| request(&gate, "light", WAIT, SECOND)).collect();
    for (number, request) in (0..).zip(light) {
        assert_eq!(request.await.unwrap(), Ok(number * SECOND));
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_during_a_stall_is_not_rejected() {
    let gate = Gate::new(4, 0);
    let stalled = hold(&gate, "burst", 4).await;
    let short_wait = request(&gate, "burst", Wait::at_most(SECOND), SECOND);
    let mut requests = Vec::new();
    for _ in 0..400 {
        requests.push(request(&gate, "burst", WAIT, SECOND / 100));
        sleep(SECOND / 100).await;
    }
    drop(stalled);
    assert_eq!(short_wait.await.unwrap(), Err(SECOND));
    for request in requests {
        request.await.unwrap().unwrap();
    }
    assert_idle(&gate);
}

#[tokio::test(start_paused = true)]
async fn a_flood_that_cannot_finish_in_time_is_rejected_on_arrival_but_another_caller_is_served() {
    let gate = Gate::new(1, 0);
    let wait = Wait::to_finish_in(5 * SECOND, SECOND);
    let flood: Vec<_> = (0..20).map(|_| request(&gate, "flood", wait, SECOND)).collect();
    assert_eq!(request(&gate, "light", wait, SECOND).await.unwrap(), Ok(2 * SECOND));
    for request in flood.into_iter().skip(5) {
        assert_eq!(request.await.unwrap(), Err(Duration::ZERO));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_rejects_requests_of_the_caller_with_the_longest_backlog() {
    let gate = Gate::new(1, 0);
    let held = hold(&gate, "flood", 1).await;
    let mut flood: Vec<_> = (0..=MAX_WAITERS).map(|_| request(&gate, "flood", WAIT, SECOND)).collect();
    let light = request(&gate, "light", WAIT, SECOND);
    for _ in 0..2 {
        assert_eq!(flood.pop().unwrap().await.unwrap(), Err(Duration::ZERO));
    }
    drop(held);
    assert_eq!(light.await.unwrap(), Ok(SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_canceled_request_leaks_no_permit() {
    let gate = Gate::new(1, 0);
    let held = hold(&gate, "a", 1).await;
    let [granted, queued] = ["b", "c"].map(|caller| request(&gate, caller, WAIT, 600 * SECOND));
    yield_now().await;
    assert!(gate.acquire_unless(Flow::of("d"), WAIT, sleep(SECOND)).await.unwrap().is_none());
    assert_eq!(gate.0.lock().queue.len(), 2);
    drop(held);
    queued.abort();
    granted.abort();
    assert!(granted.await.is_err() && queued.await.is_err());
    assert_idle(&gate);
}

/// The gate allows a wait of 7 s, and does not know that each client times out after 2 s and retries.
#[tokio::test(start_paused = true)]
async fn a_retry_storm_with_unknown_client_timeouts_drains_at_full_capacity() {
    const CLIENTS: u32 = 400;
    let gate = Gate::new(1, 0);
    let work = SECOND / 6;
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let gate = gate.clone();
        clients.spawn(async move {
            sleep(3 * SECOND * client / CLIENTS).await;
            let attempt = async || {
                let permit =
                    gate.acquire(Flow::of(client), Wait::to_finish_in(7 * SECOND, work)).await.ok()?;
                let working = async move {
                    sleep(work).await;
                    drop(permit);
                };
                tokio::spawn(working).await.ok()
            };
            while !matches!(timeout(2 * SECOND, attempt()).await, Ok(Some(()))) {
                sleep(SECOND).await;
            }
        });
    }
    clients.join_all().await;
    assert!(start.elapsed() < work * CLIENTS * 11 / 10, "{:?}", start.elapsed());
}
