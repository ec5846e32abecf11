//! Plants a bug for each guarantee, and expects the guarantee's test to fail.

use std::panic::catch_unwind;

use super::{expiry, histories, memory, recovery, side_effects};
use crate::planted::{Bug, PLANTED};

fn assert_found(bug: Bug, test: fn()) {
    PLANTED.set(Some(bug));
    let outcome = catch_unwind(test);
    PLANTED.set(None);
    assert!(outcome.is_err(), "no seed has found {bug:?}");
}

#[test]
fn a_late_lock_is_found() {
    assert_found(Bug::LateLock, histories::requests_are_strictly_serializable);
}

#[test]
fn a_continuation_without_locks_is_found() {
    assert_found(Bug::UnlockedContinuation, histories::requests_are_strictly_serializable);
}

#[test]
fn overtaking_is_found() {
    assert_found(Bug::Overtaking, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn skipped_mail_is_found() {
    assert_found(Bug::SkippedBatches, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn a_pipelined_restart_is_found() {
    assert_found(Bug::PipelinedRestart, histories::pipelined_requests_take_effect_in_program_order);
    assert_found(Bug::PipelinedRestart, memory::an_eviction_does_not_reorder_a_pipeline);
}

#[test]
fn a_borrower_between_two_parts_is_found() {
    assert_found(Bug::OvertakenPart, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn a_part_that_passes_a_lock_is_found() {
    assert_found(Bug::UnqueuedPart, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn a_pipeline_behind_a_repeated_read_is_found() {
    assert_found(Bug::PipelinedParts, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn parts_with_separate_clocks_are_found() {
    assert_found(Bug::SeparateClocks, expiry::the_parts_of_a_command_share_one_clock);
}

#[test]
fn parts_that_are_logged_separately_are_found() {
    assert_found(Bug::LoggedParts, recovery::crash_leaves_all_of_a_transaction_or_none);
}

#[test]
fn a_pipeline_that_overtakes_a_waiting_script_is_found() {
    assert_found(Bug::UndrainedScript, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn a_loan_within_a_batch_is_found() {
    assert_found(Bug::LoanWithinBatch, histories::pipelined_requests_take_effect_in_program_order);
}

#[test]
fn a_running_clock_is_found() {
    assert_found(Bug::RunningClock, expiry::transaction_reads_the_clock_once);
}

#[test]
fn a_missing_overdraft_is_found() {
    assert_found(Bug::NoOverdraft, memory::memory_is_admitted_once);
}

#[test]
fn leaked_side_effects_are_found() {
    assert_found(Bug::LeakedSideEffects, side_effects::side_effects_happen_once);
}

#[test]
fn late_serving_is_found() {
    assert_found(Bug::LateServing, histories::blocked_clients_are_served_in_order_by_the_commit);
}

#[test]
fn separate_logging_is_found() {
    assert_found(Bug::SeparateLogging, recovery::crash_leaves_all_of_a_transaction_or_none);
}

#[test]
fn a_shard_that_blocks_for_an_entry_is_found() {
    assert_found(Bug::BlockingAppend, recovery::writes_behind_a_reserved_entry_get_their_replies);
}

#[test]
fn a_late_chunk_of_a_snapshot_is_found() {
    assert_found(Bug::LateChunk, recovery::a_snapshot_alone_is_the_state_at_one_instant);
}

#[test]
fn a_store_that_stops_recording_early_is_found() {
    assert_found(Bug::ShortRecording, recovery::a_snapshot_alone_is_the_state_at_one_instant);
}
