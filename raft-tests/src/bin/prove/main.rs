//! Runs one seed of the simulator, and prints its report as one line of JSON. `cargo xtask prove` starts one process for each seed,
//! because libraries keep process-wide state, such as tokio's seed counter, that would affect a second run.

mod simulated_libc;

use std::process::ExitCode;
use std::sync::Mutex;

use kv_types::controls::{BUILT_IN as HAS_INJECTED_BUGS, Control};
use raft_tests::controls::{BUG_DETECTIONS, BugDetection, LIKELY_SEEDS};
use raft_tests::sim::{self, Options};

/// A seed makes millions of small allocations, which take less time with jemalloc than with glibc.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Collects panics as violations, because a panic in a task ends only that task.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--controls") {
        return list_injected_bugs();
    }
    let mut arguments = arguments.into_iter();
    let Some(seed) = arguments.next().and_then(|seed| seed.parse().ok()) else {
        eprintln!(
            "usage: prove SEED [EVENT-LOG]   (PROVE_CONTROL=NAME: injects that bug)   prove --controls"
        );
        return ExitCode::from(2);
    };
    let control = match std::env::var("PROVE_CONTROL").as_deref().map(Control::by_name) {
        Err(_) => None, // The variable is not set, so no bug ("control") is injected.
        Ok(Some(control)) if HAS_INJECTED_BUGS => Some(control),
        Ok(_) => {
            eprintln!("PROVE_CONTROL does not name an injected bug of this build");
            return ExitCode::from(2);
        }
    };
    let log = arguments.next().map(Into::into);
    let options = Options { log, set_system_time: simulated_libc::set_time, control };
    init_logging();
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::capture();
        eprintln!("{panic}\n{backtrace}");
        PANICS.lock().expect("the lock is not poisoned").push(panic.to_string());
    }));
    simulated_libc::init(seed);
    // Use a new thread, whose thread-local random generators have not been seeded yet.
    let builder = std::thread::Builder::new().name("seed".into()).stack_size(16 << 20);
    let thread = builder.spawn(move || sim::run(seed, &options)).expect("a thread can be started");
    let report = thread.join();
    let panics = std::mem::take(&mut *PANICS.lock().expect("the lock is not poisoned"));
    let mut report = report.unwrap_or_default(); // After a panic, the report has only the seed and the panics.
    report.seed = seed;
    report.violations.extend(panics.into_iter().map(|panic| format!("panic: {panic}")));
    println!("{}", report.to_json());
    ExitCode::from(u8::from(!report.violations.is_empty()))
}

/// Prints one line of JSON for each injected bug (*control*): its name, the checkers that may catch it, the number of
/// seeds within which they must catch it, and a seed that is likely to expose it.
fn list_injected_bugs() -> ExitCode {
    for BugDetection { control, caught_by, seed_budget } in BUG_DETECTIONS {
        let likely = LIKELY_SEEDS.iter().find(|(bug, _)| *bug == control).map(|(_, seed)| seed);
        println!(
            "{}",
            serde_json::json!({ "name": control.name(), "by": caught_by, "within": seed_budget, "likely": likely })
        );
    }
    ExitCode::SUCCESS
}

/// Sends the replicas' logs to stderr, filtered by `RUST_LOG`.
fn init_logging() {
    use tracing_subscriber::EnvFilter;
    if let Ok(filter) = EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .with_ansi(false)
            .init();
    }
}
