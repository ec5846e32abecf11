//! `math.random` and `math.randomseed`.
//!
//! Each run of a script has a generator of its own, so that a seed gives the same numbers whatever
//! else runs. It is POSIX's `lrand48`, so they are also the numbers that Redis gives.

use crate::lua::{Error, GLOBALS, Result, Stack};

/// The state of a generator, in the low 48 bits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Generator(u64);

impl Generator {
    /// The generator of a run that sets no seed. Adjacent numbers give unrelated ones.
    pub(crate) fn of_run(number: u64) -> Self {
        let mixed = (number ^ number >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Self((mixed ^ mixed >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 16)
    }

    /// A number from 0 up to, but not including, 1.
    fn draw(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
        f64::from((self.0 >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}

/// Replaces the functions of Lua's `math` library, which share the C library's generator.
pub(crate) fn install(lua: &mut Stack<'_>) {
    lua.push_field(GLOBALS, "math");
    let math = lua.top();
    lua.set_functions(math, &[("random", random), ("randomseed", random_seed)]);
    lua.pop(1);
}

fn random(lua: &mut Stack<'_>) -> Result<i32> {
    let mut generator = lua.context().random.get();
    let drawn = generator.draw();
    lua.context().random.set(generator);
    let bound = |position| lua.integer_argument(position).map(|it| it as f64);
    let range = match lua.top() {
        0 => None,
        1 => Some((1.0, bound(1)?)),
        2 => Some((bound(1)?, bound(2)?)),
        _ => return Err(Error::message("wrong number of arguments")),
    };
    let number = match range {
        None => drawn,
        Some((low, high)) if low > high => {
            return Err(Error::argument(lua.top(), "interval is empty"));
        }
        Some((low, high)) => (drawn * (high - low + 1.0)).floor() + low,
    };
    lua.push_number(number);
    Ok(1)
}

fn random_seed(lua: &mut Stack<'_>) -> Result<i32> {
    let seed = lua.integer_argument(1)? as u32;
    lua.context().random.set(Generator(u64::from(seed) << 16 | 0x330E));
    Ok(0)
}
