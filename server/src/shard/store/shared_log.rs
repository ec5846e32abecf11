//! A store's part in the node's log (`log/`): its tasks, ranges and messages.

use smallvec::SmallVec;
use velodrome_control::ControlRequest;
use velodrome_engine::{export_position, export_slot};
use velodrome_ids::{GroupId, LogId};
use velodrome_ring::cluster::GROUP_COUNT;
use velodrome_ring::replication::{Action, Version, Weight};

use crate::cluster::replication::RangeRequest;
use crate::durability::aof::Backpressure;
use crate::limits::{COMMANDS_PER_BATCH_MAX, RANGE_BYTES_MAX, RANGE_GROUPS_MAX};
use crate::log::handle::SENDER;
use crate::log::round::{Report, Task};
use crate::mail::replication::{Change, PartAt};
use crate::shard::env::Env;
use crate::shard::store::Store;

impl Store {
    /// Does this store's tasks in the current round, if it has any.
    pub(crate) fn run_log_tasks(&mut self, env: &mut Env, tasks: Vec<Task>) {
        let id = self.id;
        let is_owner = self.id == env.id;

        if tasks.is_empty() {
            return;
        }
        let mut report = Report::default();
        tasks.into_iter().for_each(|task| self.run_log_task(env, task, &mut report));
        // The log's role may change as soon as it has the report.
        self.add_to_entry(env);
        env.log.append(env.ctx.now_ms);
        let capacity = self.log_capacity(env);
        env.with_log(|log| {
            log.set_capacity(id, capacity);
            log.finish_tasks(report);
        });
        if is_owner {
            self.report_log_shortage(env);
        }
    }

    fn run_log_task(&mut self, env: &mut Env, task: Task, report: &mut Report) {
        match task {
            Task::Adopt(update, position) => self.adopt_from_log(env, &update, position, report),
            Task::Promote(epoch) => self.set_log_role(env, Some(epoch)),
            Task::Demote => self.set_log_role(env, None),
            Task::Apply(entry, parts) => self.apply_entry(env, &entry, &parts, report),
            Task::Replace { group, after, until, items } => {
                let changes = items.iter().map(|(_, change)| change);
                if !self.admits_changes(env, group, changes, Some((after, until))) {
                    return report.failed.add(group);
                }
                if let Err(error) =
                    self.carry_out(env, group, Action::Replace { after, until, items })
                {
                    tracing::error!(group = group.number(), refused = %error, "cannot store a primary's items");
                    report.failed.add(group);
                    report.has_lost_data = true;
                }
            }
        }
    }

    /// Applies these parts of an entry.
    fn apply_entry(
        &mut self,
        env: &mut Env,
        entry: &Change,
        parts: &[(GroupId, PartAt)],
        report: &mut Report,
    ) {
        let now_ms = env.ctx.now_ms;
        for batch in parts.chunks(COMMANDS_PER_BATCH_MAX / 2) {
            let mut effects = SmallVec::<_, { COMMANDS_PER_BATCH_MAX / 2 }>::new();
            for (group, part) in batch.iter().map(|(group, at)| (*group, entry.part(*at))) {
                match part.effect() {
                    Some(effect) => effects.push(effect),
                    None => self.engine.effects_mut().take_records(group, &part.to_change()),
                }
            }
            let hasher = self.engine.hasher();
            let keys: SmallVec<_, { COMMANDS_PER_BATCH_MAX / 2 }> = effects
                .iter()
                .filter_map(|it| Some(hasher.key(it.db, it.slot, it.key()?)))
                .collect();
            keys.iter().for_each(|key| self.engine.prefetch_version(key.slot));
            self.engine.prefetch(keys.iter());
            for effect in &effects {
                let group = effect.slot.group();
                if let Err(error) = self.repeat(env, group, |engine| engine.apply(effect, now_ms)) {
                    tracing::error!(group = group.number(), refused = %error, "cannot store a replicated write");
                    report.failed.add(group);
                }
            }
        }
    }

    /// Answers the log's requests for items. One for a group with uncommitted changes waits.
    #[inline]
    pub(crate) fn send_log_ranges(&mut self, env: &mut Env) {
        for request in self.replication.take_range_requests() {
            if self.participants().has_changed(export_slot(request.from).group()) {
                self.watch_locks(self.id);
                self.replication.request_range(request);
            } else {
                self.send_log_range(env, request);
            }
        }
    }

    /// Exports adjacent groups of this store. An item has its group in place of a version.
    fn send_log_range(&mut self, env: &mut Env, request: RangeRequest) {
        let mut all = Vec::new();
        let mut bytes = 0;
        let mut until = Some(request.from);
        for _ in 0..RANGE_GROUPS_MAX {
            let Some(from) = until.filter(|_| bytes < RANGE_BYTES_MAX) else { break };
            let group = export_slot(from).group();
            if !self.is_primary(group) || self.participants().has_changed(group) {
                break;
            }
            let (items, rest) = self.export_group(group, from);
            bytes += items.iter().map(|(_, item)| item.bytes()).sum::<usize>();
            all.extend(items.into_iter().map(|(_, item)| (Version(group.number().into()), item)));
            let is_last = group.index() + 1 == GROUP_COUNT;
            until = rest.or((!is_last).then(|| export_position(group.slots().end)));
        }
        self.add_to_entry(env);
        env.log.send_range(env.ctx.now_ms, (request, until), all);
    }

    /// Sends the log's messages and proposals, if this is its sender.
    pub(crate) fn send_log(&mut self, env: &mut Env) {
        if env.coalescing.delayed().contains(SENDER) {
            return;
        }
        let is_disk_behind = self.aof_backpressure != Backpressure::Admit;
        let Some(output) = env.log.end_turn(env.ctx.now_ms, is_disk_behind) else { return };
        for (to, message) in output.messages {
            self.send_or_defer(env, to, (LogId::SHARED, message));
        }
        if self.promise().is_some() {
            // Or else acknowledgements would wait for the disk to take later rounds too.
            env.log.append(env.ctx.now_ms);
        }
        if !output.proposals.is_empty() {
            env.control_requests.push(ControlRequest::Propose(output.proposals));
        }
    }

    /// Reports a follower's memory.
    pub(super) fn tick_shared_log(&mut self, env: &mut Env) {
        if self.replication.has_one_order() {
            let id = self.id;
            let capacity = self.log_capacity(env);
            let is_parallel = env.node_state.connection_shards > 1;
            env.with_log(|log| {
                log.set_capacity(id, capacity);
                log.set_parallel(is_parallel);
            });
            self.report_log_shortage(env);
        }
    }
}
