//! Runs a script of `tests/properties/` on one input.

#[path = "../../tests/harness/mod.rs"]
mod harness;

use std::cell::RefCell;

use velodrome_scripts::Machine;

/// A pattern may backtrack indefinitely, provided that the script can be killed.
const SLICES_MAX: usize = 100;

thread_local! {
    static MACHINE: RefCell<Machine> = RefCell::new(harness::machine());
}

pub(crate) fn check(properties: &str, input: &[u8]) {
    let reply = MACHINE.with_borrow_mut(|machine| {
        harness::run_within(machine, properties, &[input], SLICES_MAX, |_| {})
    });
    assert!(matches!(&*reply, ":0" | ":1" | harness::ENDLESS), "{reply}");
}
