//! An engine's limits, and how far usage may exceed the memory limit for now.

use crate::config::{Config, Limits};
use crate::dataset::Dataset;
use crate::effect::Effects;
use crate::error::{EngineError, StartError};
use crate::limits::{CODEC_MEMORY_SHARE, INLINE_VALUE_PAGES_MAX, SEGMENT_SHARE};
use crate::memory::{INLINE_LEN_MAX, page_len};

/// The limits of an engine. Always `limits.memory_bytes_max <= ceiling`, once `reset_ceiling` has followed
/// `set_limits`.
pub(crate) struct Budget {
    limits: Limits,
    /// How many engines share the node's memory.
    engines: u64,
    /// The memory limit can never be raised above this.
    address_space_bytes: u64,
    /// The effective limit for writes: the memory limit or, after that was lowered, the usage at that moment.
    ceiling: u64,
    /// Bytes above the ceiling, used to add TTLs while memory is full.
    overdraft: u64,
    /// Longer mappings are rejected, as if they exceeded the memory limit.
    mapping_bytes_max: u64,
    /// Longer values get a mapping. `inline_len_max` also depends on the length of a segment.
    inline_len_limit: usize,
}

/// What `Budget::lift_memory_limit` has replaced.
pub(crate) struct LiftedMemoryLimit {
    limits: Limits,
    ceiling: u64,
    overdraft: u64,
}

/// What `Budget::lift_value_limits` has replaced.
pub(crate) struct LiftedValueLimits {
    value_len_max: usize,
    mapping_bytes_max: u64,
}

impl Budget {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            limits: config.limits,
            engines: config.engines.max(1) as u64,
            address_space_bytes: config.address_space_bytes,
            ceiling: config.limits.memory_bytes_max,
            overdraft: 0,
            mapping_bytes_max: u64::MAX,
            inline_len_limit: 0,
        }
    }

    /// Changes the limits, if they are valid. `reset_ceiling` must follow.
    pub(crate) fn set_limits(&mut self, limits: Limits) -> Result<(), StartError> {
        limits.check()?;
        let memory_bytes = limits.memory_bytes_max;
        let max = self.address_space_bytes;
        if memory_bytes > max {
            return Err(StartError::BeyondAddressSpace { memory_bytes, max });
        }
        self.limits = limits;
        Ok(())
    }

    /// Moves the ceiling to a new memory limit, or as near to it as the usage allows.
    pub(crate) fn reset_ceiling(&mut self, used_bytes: u64, reserve_bytes: u64) {
        let limit = self.limits.memory_bytes_max;
        let needed_bytes = used_bytes + reserve_bytes;
        self.ceiling = if used_bytes > limit { needed_bytes.min(self.ceiling) } else { limit };
        self.lower_overdraft(needed_bytes);
    }

    /// Whether usage may grow by `growth` bytes. Once it is down to a lowered limit, writes must respect that.
    #[inline]
    pub(crate) fn admits(&self, used_bytes: u64, growth: u64) -> bool {
        let limit = self.limits.memory_bytes_max;
        used_bytes + growth <= if used_bytes > limit { self.ceiling } else { limit }
    }

    /// Rejects a mapping that is too long.
    pub(crate) fn check_mapping(&self, mapped_len: u64) -> Result<(), EngineError> {
        if mapped_len > self.mapping_bytes_max {
            return Err(EngineError::OutOfMemory {
                needed: mapped_len,
                limit: self.mapping_bytes_max,
            });
        }
        Ok(())
    }

    /// Raises the memory limit towards `required_limit` with the node's spare memory. Returns
    /// whether it got there.
    pub(crate) fn grow(&mut self, required_limit: u64, effects: &mut impl Effects) -> bool {
        let limit = self.limits.memory_bytes_max;
        if let Some(shortfall) = required_limit.checked_sub(limit) {
            let growth_max = self.address_space_bytes.saturating_sub(limit);
            self.limits.memory_bytes_max += effects.take_spare(shortfall, growth_max);
            self.raise_ceiling(self.limits.memory_bytes_max);
        }
        required_limit <= self.limits.memory_bytes_max
    }

    /// Raises the ceiling to at least `bytes`.
    pub(crate) fn raise_ceiling(&mut self, bytes: u64) {
        self.ceiling = self.ceiling.max(bytes);
    }

    /// Raises the ceiling by `growth` bytes, but not above `needed_bytes`.
    pub(crate) fn raise_ceiling_by(&mut self, growth: u64, needed_bytes: u64) {
        self.raise_ceiling(needed_bytes.min(self.ceiling + growth));
    }

    #[inline]
    pub(crate) fn overdraft_bytes(&self) -> u64 {
        self.overdraft
    }

    /// Sets the overdraft so that usage may reach `bytes`.
    pub(crate) fn allow(&mut self, bytes: u64) {
        self.overdraft = bytes.saturating_sub(self.ceiling);
    }

    pub(crate) fn add_overdraft(&mut self, bytes: u64) {
        self.overdraft += bytes;
    }

    /// Returns to an earlier overdraft, or to the least one that covers `used_bytes`.
    pub(crate) fn restore_overdraft(&mut self, overdraft: u64, used_bytes: u64) {
        self.overdraft = overdraft.max(used_bytes.saturating_sub(self.ceiling));
    }

    /// Whether usage may exceed the memory limit for now.
    #[inline]
    pub(crate) fn is_raised(&self) -> bool {
        self.ceiling > self.limits.memory_bytes_max || self.overdraft > 0
    }

    /// Lowers the ceiling and the overdraft, as far as `needed_bytes` still fit.
    pub(crate) fn tighten(&mut self, needed_bytes: u64) {
        let limit = self.limits.memory_bytes_max;
        if self.ceiling > limit {
            self.ceiling = limit.max(self.ceiling.min(needed_bytes));
        }
        self.lower_overdraft(needed_bytes);
    }

    fn lower_overdraft(&mut self, needed_bytes: u64) {
        self.overdraft = self.overdraft.min(needed_bytes.saturating_sub(self.ceiling));
    }

    /// Leaves only the address space as a limit on memory and items, until `restore_memory_limit`.
    #[inline]
    pub(crate) fn lift_memory_limit(&mut self) -> LiftedMemoryLimit {
        let lifted = LiftedMemoryLimit {
            limits: self.limits,
            ceiling: self.ceiling,
            overdraft: self.overdraft,
        };
        // At the address space, the limit cannot grow, so no spare memory is borrowed meanwhile.
        self.limits = Limits {
            memory_bytes_max: self.address_space_bytes,
            items_max: None,
            large_values_max: usize::MAX,
            kept_bytes_max: u64::MAX,
            ..self.limits
        };
        self.ceiling = self.address_space_bytes;
        self.overdraft = 0;
        lifted
    }

    #[inline]
    pub(crate) fn restore_memory_limit(&mut self, lifted: LiftedMemoryLimit) {
        debug_assert_eq!(
            self.limits.memory_bytes_max, self.address_space_bytes,
            "the limit has changed"
        );
        self.limits = lifted.limits;
        self.ceiling = lifted.ceiling;
        self.overdraft = lifted.overdraft;
    }

    /// Admits values of any length, until `restore_value_limits`.
    #[inline]
    pub(crate) fn lift_value_limits(&mut self) -> LiftedValueLimits {
        LiftedValueLimits {
            value_len_max: core::mem::replace(&mut self.limits.value_len_max, usize::MAX),
            mapping_bytes_max: core::mem::replace(&mut self.mapping_bytes_max, u64::MAX),
        }
    }

    #[inline]
    pub(crate) fn restore_value_limits(&mut self, lifted: LiftedValueLimits) {
        self.limits.value_len_max = lifted.value_len_max;
        self.mapping_bytes_max = lifted.mapping_bytes_max;
    }

    #[inline(always)]
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    #[inline(always)]
    pub(crate) fn engines(&self) -> u64 {
        self.engines
    }

    #[inline(always)]
    pub(crate) fn address_space_bytes(&self) -> u64 {
        self.address_space_bytes
    }

    /// The current upper bound on accounted memory.
    #[inline]
    pub(crate) fn allowed_bytes(&self) -> u64 {
        self.ceiling + self.overdraft
    }

    #[inline]
    pub(crate) fn out_of_memory(&self, needed: u64) -> EngineError {
        EngineError::OutOfMemory { needed, limit: self.limits.memory_bytes_max }
    }

    /// The longest value that is written inline, until the next `Engine::maintain`.
    #[inline]
    pub(crate) fn inline_len_max(&self, dataset: &Dataset) -> usize {
        self.inline_len_limit.min(dataset.segments.segment_len() / SEGMENT_SHARE)
    }

    /// Gives mappings to values that would fit a record, unless the rest could run out before the memory does.
    #[inline(never)]
    pub(crate) fn update_inline_len_limit(&mut self, dataset: &Dataset) {
        let unused = self.limits.large_values_max.saturating_sub(dataset.large.mappings()) as u64;
        let is_plentiful = unused > self.limits.memory_bytes_max / (INLINE_LEN_MAX as u64 + 1);
        let len_max = if is_plentiful { INLINE_VALUE_PAGES_MAX * page_len() } else { usize::MAX };
        self.inline_len_limit = len_max.min(INLINE_LEN_MAX);
    }

    /// The memory budget for codecs.
    #[inline]
    pub(crate) fn codec_budget(&self, effects: &impl Effects) -> u64 {
        (self.limits.memory_bytes_max + effects.spare_bytes()) / CODEC_MEMORY_SHARE
    }

    /// Rejects values of more than `bytes`, as if they exceeded the memory limit.
    pub(crate) fn limit_large_values(&mut self, bytes: u64) {
        self.mapping_bytes_max = bytes;
    }
}
