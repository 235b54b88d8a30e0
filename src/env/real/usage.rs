//! What this process uses, under the names that every Prometheus client gives it.

use crate::metrics::RegisterValues;
use crate::real::procfs;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Registers the processor time, memory, threads and open files of this process. Omits what `/proc`
/// does not tell.
pub fn register(registry: &mut Registry) {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = ConstCounter::new(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9);
    registry.register("process_cpu_seconds", "Processor time used", seconds);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| procfs::number(&status, name, 10);
    let bytes = |name| field(name).map(|kib| kib << 10);
    let open = std::fs::read_dir("/proc/self/fd").map(|files| files.count() as u64);
    let mut gauge = |name, help, value: Option<u64>| {
        if let Some(value) = value {
            registry.gauge(name, help, value);
        }
    };
    let help = "Resident memory, including the mapped pages of databases";
    gauge("process_resident_memory_bytes", help, bytes("VmRSS:"));
    let help = "Resident memory that the kernel cannot reclaim";
    gauge(
        "process_resident_memory_anon_bytes",
        help,
        bytes("RssAnon:"),
    );
    gauge("process_threads", "Threads", field("Threads:"));
    gauge("process_open_fds", "Open files", open.ok());
    let limit = getrlimit(Resource::Nofile).current;
    gauge("process_max_fds", "Limit on open files", limit);
}
