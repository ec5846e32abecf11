//! Configuration of an engine.

use velodrome_ids::Slot;

use crate::compression::settings::Compression;
use crate::compression::settings::DictionaryMode;
use crate::databases::DatabaseSet;
use crate::error::StartError;
use crate::eviction::policy::kind::Policy;
use crate::key::KeyHasher;
use crate::limits::{
    ADDRESS_SPACE_BYTES_MAX, MEMORY_BYTES_MIN, PAGE_LEN_BYTES_MAX, SEGMENT_COUNT_TARGET,
    SEGMENT_LEN_BYTES_MAX, SEGMENT_LEN_BYTES_MIN, VALUE_LEN_BYTES_MAX,
};
use crate::memory::page_len;
use crate::version::Version;

/// Capacity limits of an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Total memory for segments, index and large values, in bytes.
    pub memory_bytes_max: u64,
    /// Total number of items in all databases, if limited.
    pub items_max: Option<u64>,
    /// Maximum length of one value in bytes.
    pub value_len_max: usize,
    /// Maximum number of values with their own mapping, since the kernel limits mappings per
    /// process (`vm.max_map_count`).
    pub large_values_max: usize,
    /// Memory for the kept databases of all engines of the node together, in bytes.
    pub kept_bytes_max: u64,
    /// The least that a kept item counts towards that limit, on average. It gives the kept databases
    /// the same share of an item limit as of the memory.
    pub kept_item_bytes_min: u64,
    /// The node's memory in bytes, if eviction spares job data up to a share of it; otherwise 0.
    pub sparing_node_bytes: u64,
}

/// Configuration for [`Engine::new`](crate::Engine::new).
#[derive(Clone, Debug)]
pub struct Config {
    /// Capacity limits.
    pub limits: Limits,
    /// Segment length in bytes, a power of two. `Config::segment_len_for` proposes one.
    pub segment_len: usize,
    /// Address space to reserve, in bytes. The memory limit can never be raised above it.
    pub address_space_bytes: u64,
    /// The eviction policy. `Engine::set_policy` changes it.
    pub policy: Policy,
    /// The databases that are never evicted. `Engine::set_kept_databases` changes them.
    pub kept_databases: DatabaseSet,
    /// Compression settings. `Engine::set_compression` changes them.
    pub compression: Compression,
    /// When short values are compressed. `Engine::set_dictionary_mode` changes it.
    pub dictionary_mode: DictionaryMode,
    /// Clock for timing compression. Used for statistics only.
    pub clock_ns: fn() -> u64,
    /// The first version: `Version::at_start`, or the last one of an earlier run.
    pub start: Version,
    /// Seed for random sampling.
    pub seed: u64,
    /// How many engines divide the keys among them.
    pub engines: usize,
    /// The key hasher.
    pub hasher: KeyHasher,
    /// Computes a key's slot. It must agree with the slot that callers put into `Key`, because
    /// records do not store it.
    pub slot_of: fn(&[u8]) -> Slot,
}

impl Config {
    /// The segment length that suits a memory limit: 1/128 of it, within bounds.
    pub fn segment_len_for(memory_bytes_max: u64) -> usize {
        let target_len = (memory_bytes_max / SEGMENT_COUNT_TARGET).max(1);
        let floor = 1_u64 << target_len.ilog2();
        floor.clamp(SEGMENT_LEN_BYTES_MIN as u64, SEGMENT_LEN_BYTES_MAX as u64) as usize
    }

    /// The address space to reserve for a memory limit that may later grow to `memory_bytes_max`,
    /// capped at what one engine can address.
    pub fn address_space_for(memory_bytes_max: u64) -> u64 {
        memory_bytes_max.min(ADDRESS_SPACE_BYTES_MAX)
    }

    /// A configuration for `memory_bytes_max` bytes, with defaults for everything else.
    pub fn for_memory(
        memory_bytes_max: u64,
        hasher: KeyHasher,
        slot_of: fn(&[u8]) -> Slot,
    ) -> Self {
        let limits = Limits {
            memory_bytes_max,
            items_max: None,
            value_len_max: 64 << 20,
            large_values_max: usize::MAX,
            kept_bytes_max: u64::MAX,
            kept_item_bytes_min: 0,
            sparing_node_bytes: 0,
        };
        let segment_len = Self::segment_len_for(memory_bytes_max);
        Self {
            limits,
            segment_len,
            address_space_bytes: memory_bytes_max.next_multiple_of(SEGMENT_LEN_BYTES_MAX as u64),
            policy: Policy::default(),
            kept_databases: DatabaseSet::NONE,
            compression: Compression::default(),
            dictionary_mode: DictionaryMode::Off,
            clock_ns: || 0,
            start: Version::default(),
            seed: 1,
            engines: 1,
            hasher,
            slot_of,
        }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        self.limits.check()?;
        if page_len() > PAGE_LEN_BYTES_MAX {
            return Err(StartError::PageLen { page_len: page_len(), max: PAGE_LEN_BYTES_MAX });
        }
        let min = SEGMENT_LEN_BYTES_MIN;
        let max = SEGMENT_LEN_BYTES_MAX;
        let segment_len = self.segment_len;
        if !segment_len.is_power_of_two() || !(min..=max).contains(&segment_len) {
            return Err(StartError::SegmentLen { segment_len, min, max });
        }
        let address_space_bytes = self.address_space_bytes;
        let max = ADDRESS_SPACE_BYTES_MAX;
        if address_space_bytes < self.limits.memory_bytes_max || address_space_bytes > max {
            return Err(StartError::AddressSpace { address_space_bytes, max });
        }
        Ok(())
    }
}

impl Limits {
    pub(crate) fn check(&self) -> Result<(), StartError> {
        if self.items_max == Some(0) {
            return Err(StartError::NoItems);
        }
        if self.memory_bytes_max < MEMORY_BYTES_MIN {
            let memory_bytes = self.memory_bytes_max;
            let min = MEMORY_BYTES_MIN;
            return Err(StartError::MemoryTooSmall { memory_bytes, min });
        }
        Ok(())
    }

    /// The longest value accepted, in bytes.
    pub(crate) fn value_len_max(&self) -> usize {
        self.value_len_max.min(VALUE_LEN_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(memory: u64) -> Config {
        Config::for_memory(memory, KeyHasher::new([1, 2]), |_| Slot::FIRST)
    }

    #[test]
    fn segments_shrink_with_the_limit() {
        let cases = [(2 << 20, 64 << 10), (16 << 20, 128 << 10), (128 << 20, 1 << 20)];
        for (memory, segment_len) in cases {
            assert_eq!(Config::segment_len_for(memory), segment_len, "{memory}");
        }
        assert_eq!(Config::segment_len_for(64 << 30), SEGMENT_LEN_BYTES_MAX);
    }

    #[test]
    fn any_machine_size_gives_a_valid_address_space() {
        for machine_bytes in [4 << 20, ADDRESS_SPACE_BYTES_MAX, 512 << 30, u64::MAX] {
            let address_space_bytes = Config::address_space_for(machine_bytes);
            let wide = Config { address_space_bytes, ..config(4 << 20) };
            assert!(wide.check().is_ok(), "{machine_bytes}");
        }
    }

    #[test]
    fn invalid_configurations_are_rejected_with_their_values() {
        assert!(config(2 << 20).check().is_ok());
        assert!(config(1 << 20).check().expect_err("small").to_string().contains("1048576"));
        let uneven = Config { segment_len: 100_000, ..config(4 << 20) };
        assert!(uneven.check().expect_err("uneven").to_string().contains("100000"));
        let narrow = Config { address_space_bytes: 1 << 20, ..config(4 << 20) };
        assert!(matches!(narrow.check(), Err(StartError::AddressSpace { .. })));
        let mut empty = config(4 << 20);
        empty.limits.items_max = Some(0);
        assert!(matches!(empty.check(), Err(StartError::NoItems)));
    }
}
