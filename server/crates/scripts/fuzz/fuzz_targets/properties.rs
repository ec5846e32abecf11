//! Runs a script of `tests/properties/` on one input.

#[path = "../../tests/scripts/harness/mod.rs"]
mod harness;

use std::cell::RefCell;

use velodrome_scripts::LuaVm;

/// A pattern may backtrack indefinitely, provided that the script can be killed.
const SLICES_MAX: usize = 100;

thread_local! {
    static VM: RefCell<LuaVm> = RefCell::new(harness::vm());
}

pub(crate) fn check(properties: &str, input: &[u8]) {
    let reply =
        VM.with_borrow_mut(|vm| harness::run_within(vm, properties, &[input], SLICES_MAX, |_| {}));
    assert!(matches!(&*reply, ":0" | ":1" | harness::ENDLESS), "{reply}");
}
