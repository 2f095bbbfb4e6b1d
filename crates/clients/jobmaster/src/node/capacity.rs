//! Detects what this node can offer to jobs, and prepares the control groups that enforce their limits.

use job_guard::cgroup;
use records::record::{Cpus, Enforcement, Memory, Offer};
use rustix::thread::sched_getaffinity;

use crate::config::NodeConfig;
use crate::config::resources::host_memory;

/// Returns the offer, and logs it. It may move this process into another control group.
pub(super) fn detect(config: &NodeConfig) -> Offer {
    let problem = cgroup::enable_controllers().err();
    let (resources, (memory_limit, cpu_limit)) = (&config.resources, cgroup::ceilings());
    let cores = sched_getaffinity(None).map_or(1, |cpus| cpus.count());
    let memory =
        resources.memory.map_or_else(|| host_memory().min(memory_limit.unwrap_or(u64::MAX)), |it| it.0);
    let cpus = resources
        .cpus
        .map_or_else(|| (u64::from(cores) * 1000).min(cpu_limit.unwrap_or(u64::MAX)), |it| it.0.millis());
    let (of_memory, of_cpu) = cgroup::enforcement();
    let offer = Offer {
        // Whole MiB, so that messages can show it exactly.
        memory_bytes: memory.saturating_sub(resources.reserved_memory.0) >> 20 << 20,
        cpu_millis: cpus.saturating_sub(resources.reserved_cpus.0.millis()),
        job_memory_bytes: config.limit_memory.map(|bytes| bytes.0),
        enforcement: Enforcement { memory: of_memory, cpu: of_cpu, extra: Default::default() },
        extra: Default::default(),
    };
    let (memory, cpus) = (Memory::from_bytes(offer.memory_bytes), Cpus::from_millis(offer.cpu_millis));
    tracing::info!(%memory, %cpus, enforcement = %offer.enforcement, problem, "detected the capacity for jobs");
    offer
}
