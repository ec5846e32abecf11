//! The settings of packed types, which their commands find beside the engine.

use velodrome_commands::{BloomDefaults, PackedSettings};
use velodrome_config::BloomConfig;

use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Must be called when the configuration has changed.
    pub(crate) fn configure_packed(&mut self, env: &Env) {
        self.engine.effects_mut().packed_settings = settings(env);
    }
}

pub(super) fn settings(env: &Env) -> PackedSettings {
    let BloomConfig { error_rate, initial_size, expansion_factor } = env.config.bloom;
    PackedSettings {
        bloom: BloomDefaults { error_rate, capacity: initial_size, expansion: expansion_factor },
    }
}
