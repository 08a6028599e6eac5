//! The metrics of the process, under the names that all Prometheus clients use, and the binary's version.
//!
//! A metric that the system does not tell is left out.

use std::fs;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use nix::time::{ClockId, clock_gettime};
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// Renders these metrics in Prometheus' text format, without the last line. `started_s` counts from 1970.
pub(crate) fn render(started_s: u64) -> String {
    let (mut text, mut registry) = (String::new(), Registry::default());
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |label| status.split_once(label)?.1.split_whitespace().next()?.parse::<u64>().ok();
    let bytes = |label| field(label).map(|kib| kib << 10);
    let descriptors_max = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Memory that the process occupies", bytes("VmRSS:")),
        ("process_virtual_memory_bytes", "Address space of the process", bytes("VmSize:")),
        ("process_threads", "Threads of the process", field("Threads:")),
        ("process_open_fds", "Open file descriptors", open_descriptors()),
        ("process_max_fds", "The limit of open file descriptors", descriptors_max),
        ("process_start_time_seconds", "When the node started, in seconds since 1970", Some(started_s)),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    if let Ok(used) = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID) {
        let seconds = ConstCounter::new(Duration::from(used).as_secs_f64());
        registry.register("process_cpu_seconds", "Processor time of the process, user and system", seconds);
    }
    let build = Family::<_, Gauge>::default();
    build.get_or_create(&[("version", env!("CARGO_PKG_VERSION"))]).set(1);
    registry.register("quorate_build_info", "Always 1; the label is the version of the binary", build);
    registry.register(
        "quorate_log_lines_dropped",
        "Log lines that were lost because stderr was not read, or could not be written",
        ConstCounter::new(crate::log::lines_dropped()),
    );
    encode_registry(&mut text, &registry).expect("writing to a string does not fail");
    text
}

/// Since Linux 6.2 the size of the directory is the count, which spares a walk over thousands of connections.
fn open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}
