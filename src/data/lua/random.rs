//! `math.random` as Redis has it: the same sequence for a seed on every machine.
//!
//! The generator is `lrand48`. Source: Redis 7.2, `rand.c`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mlua::{Lua, MultiValue, Table};

use super::fault::ScriptError;
use super::value::integer;

#[derive(Clone, Debug, Default)]
pub(super) struct Random(Arc<AtomicU64>);

impl Random {
    pub(super) fn seed(&self, seed: u32) {
        self.0.store((u64::from(seed) << 16) | 0x330E, Relaxed);
    }

    /// Returns 31 random bits.
    fn next(&self) -> u32 {
        let next = self.0.load(Relaxed).wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB);
        let next = next & 0xFFFF_FFFF_FFFF;
        self.0.store(next, Relaxed);
        u32::try_from(next >> 17).unwrap_or(0)
    }

    /// Replaces `math.random` and `math.randomseed`.
    pub(super) fn install(&self, lua: &Lua, math: &Table) -> mlua::Result<()> {
        let random = self.clone();
        let draw = move |lua: &Lua, arguments: MultiValue| {
            const MAX: u32 = i32::MAX.unsigned_abs();
            let fraction = f64::from(random.next() % MAX) / f64::from(MAX);
            let bound = |at| integer(lua, &arguments, at, "random");
            let (from, to) = match arguments.len() {
                0 => return Ok(fraction),
                1 => (1, bound(1)?),
                2 => (bound(1)?, bound(2)?),
                _ => return Err(ScriptError::at_call(lua, "wrong number of arguments")),
            };
            if from > to {
                let at = arguments.len();
                return Err(ScriptError::bad_argument(lua, at, "random", "interval is empty"));
            }
            let from = from as f64;
            let to = to as f64;
            Ok((fraction * (to - from + 1.0)).floor() + from)
        };
        math.raw_set("random", lua.create_function(draw)?)?;
        let random = self.clone();
        let seed = move |lua: &Lua, arguments: MultiValue| {
            let seed = integer(lua, &arguments, 1, "randomseed")?;
            // Truncate to 32 bits, like a C `int`.
            random.seed(u32::try_from(seed & 0xFFFF_FFFF).unwrap_or(0));
            Ok(())
        };
        math.raw_set("randomseed", lua.create_function(seed)?)
    }
}
