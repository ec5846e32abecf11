//! The machine's memory: the default memory limit, and whether a chosen one fits.

use rustix::process::{Resource, getrlimit};
use velodrome_config::{Config, RESERVE_BYTES};
use velodrome_engine::limits::ADDRESS_SPACE_BYTES_MAX;
use velodrome_tuning::{self as tuning, Host};

/// The memory available to the node: the machine's, or the container's limit. `None` if unknown.
pub fn usable_memory(host: &Host) -> Option<u64> {
    host.memory_bytes.into_iter().chain(host.cgroup.memory_bytes_max).min()
}

/// The default memory limit for the data of a node with this many shards. In a small container it
/// is lowered to leave enough for the process and its client buffers. Nodes known to share a
/// machine split it.
pub fn memory_default(host: &Host, config: &Config, shards: u64) -> u64 {
    let less_overhead = |usable_memory: u64| {
        usable_memory.saturating_sub(RESERVE_BYTES + usable_memory / 8).max(usable_memory / 4)
    };
    let share =
        tuning::memory_default(host).min(usable_memory(host).map_or(u64::MAX, less_overhead));
    (share / config.local_node_count()).min(shards.saturating_mul(ADDRESS_SPACE_BYTES_MAX))
}

/// Validates the memory limit for data, to which the client buffers are added. Warns if the total
/// risks the OOM killer.
///
/// # Errors
/// If the shards or the process cannot address that much.
pub fn check(
    memory_bytes: u64,
    client_bytes: u64,
    usable_memory: Option<u64>,
    shards: u64,
) -> Result<(), String> {
    let max = shards.saturating_mul(ADDRESS_SPACE_BYTES_MAX);
    if memory_bytes > max {
        let (requested_gib, max) = (memory_bytes >> 30, max >> 30);
        return Err(format!(
            "--max-memory: {requested_gib} GiB is more than the node's shards ({shards}) can address: \
             expected at most {max}gb"
        ));
    }
    // The shards would detect this too, but their threads might lack the memory to report it.
    if let Some(allowed) = getrlimit(Resource::As).current.filter(|it| memory_bytes > *it) {
        let (requested_mib, allowed) = (memory_bytes >> 20, allowed >> 20);
        return Err(format!(
            "--max-memory: {requested_mib} MiB exceeds this process's virtual memory limit of {allowed} \
             MiB: lower it, or raise ulimit -v"
        ));
    }
    let needed = memory_bytes.saturating_add(client_bytes).saturating_add(RESERVE_BYTES);
    if let Some(usable_memory) = usable_memory.filter(|usable_memory| needed > *usable_memory) {
        tracing::warn!(
            "--max-memory of {} MiB plus {} MiB for clients exceeds the {} MiB available, so the \
             OOM killer may end the node: lower --max-memory",
            memory_bytes >> 20,
            client_bytes >> 20,
            usable_memory >> 20
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_memory_is_addressable_by_the_shards() {
        let mut host = Host::read_current();
        for bytes in [8_u64 << 30, 512 << 30, 8 << 40] {
            host.memory_bytes = Some(bytes);
            let quota = memory_default(&host, &Config::default(), 2) / 2;
            assert!((1..=ADDRESS_SPACE_BYTES_MAX).contains(&quota), "{bytes}: {quota}");
        }
    }

    #[test]
    fn data_and_buffers_fit_into_a_small_container() {
        let mut host = Host::read_current();
        host.memory_bytes = Some(16 << 30);
        for usable_memory in [64_u64 << 20, 128 << 20, 256 << 20, 512 << 20, 2 << 30] {
            host.cgroup.memory_bytes_max = Some(usable_memory);
            let data = memory_default(&host, &Config::default(), 2);
            let clients = Config::default().client_memory_bytes_max(data, usable_memory);
            assert!(
                data >= usable_memory / 4 && clients >= 8 << 20,
                "{usable_memory}: {data} {clients}"
            );
            assert!(
                data + clients + RESERVE_BYTES <= usable_memory,
                "{usable_memory}: {data} {clients}"
            );
        }
    }

    #[test]
    fn unaddressable_memory_limit_is_rejected() {
        assert_eq!(check(100 << 30, 0, Some(16 << 30), 1), Ok(()));
        let error = check(10 << 40, 0, Some(16 << 30), 2).unwrap_err();
        assert!(error.contains("expected at most 256gb"), "{error}");
    }
}
