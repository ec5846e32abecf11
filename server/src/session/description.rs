//! Formats a connection as a line of CLIENT LIST.

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use velodrome_ids::ShardId;
use velodrome_metrics::activity::HeavyHitters;
use velodrome_monitoring::names::write_report_line;

use crate::mail::remote::local_client_id;
use crate::session::Session;

/// Unread output that CLIENT LIST shows as `obl`; `omem` is the rest.
const FIRST_OUTPUT_BYTES: usize = 16 << 10;

/// Appends a session's line in CLIENT LIST and CLIENT INFO, including the line feed.
pub(crate) fn write_line(text: &mut String, session: &Session, core: ShardId, now_ms: u64) {
    let (profile, activity) = (&session.profile, &session.profile.activity);
    let age_s = now_ms.saturating_sub(profile.connected_ms) / 1000;
    let idle_s = now_ms.saturating_sub(session.inbound.active_ms) / 1000;
    let queued = session.queued.as_ref();
    let multi = queued.map_or(-1, |queued| queued.commands.len() as i64);
    let multi_bytes = queued.map_or(0, |queued| queued.args.len_bytes());
    // Redis reports the first bytes separately, because it keeps them in a fixed-size buffer.
    let unread_bytes = session.profile.unread_bytes;
    let first_bytes = unread_bytes.min(FIRST_OUTPUT_BYTES);
    let output_bytes = unread_bytes - first_bytes + session.replies.ready_bytes();
    // The rest it keeps in a list of blocks of that size.
    let output_len = output_bytes.div_ceil(FIRST_OUTPUT_BYTES);
    let total = size_of::<Session>()
        + session.inbound.pending.memory_bytes()
        + first_bytes
        + output_bytes
        + multi_bytes;
    let resp = session.options.proto.number();
    let redirect = redirect(session);
    let [channels, patterns, shard_channels] =
        session.topics.as_ref().map_or([0; 3], |topics| topics.counts());
    let line = format_args!(
        "id={} addr={} laddr={} fd={} name={} age={age_s} idle={idle_s} flags={} db={} sub={channels} \
         psub={patterns} ssub={shard_channels} multi={multi} watch={} qbuf={} qbuf-free={} argv-mem=0 \
         multi-mem={multi_bytes} rbs=0 rbp=0 obl={first_bytes} oll={output_len} omem={output_bytes} tot-mem={total} \
         events={} cmd={} user={} redir={redirect} resp={resp} lib-name={} lib-ver={} \
         tot-net-in={} tot-net-out={} tot-cmds={} cmds-per-s={} net-in-per-s={} net-out-per-s={} throttle={} \
         top-cmds={} top-keys={} capa={} core={core}",
        session.id,
        profile.peer,
        profile.local,
        session.conn.index(),
        profile.name,
        flags(session),
        session.options.db,
        if session.watching.is_empty() { 0 } else { profile.watched_keys.len() },
        session.inbound.pending.len(),
        session.inbound.pending.memory_bytes().saturating_sub(session.inbound.pending.len()),
        // 'w': its next command waits until it has read its replies.
        if session.inbound.output_stalled { 'w' } else { 'r' },
        session.last_command.map_or("NULL", |spec| spec.full_name),
        user_of(session),
        profile.lib_name,
        profile.lib_version,
        activity.total.input_bytes,
        activity.total.output_bytes,
        activity.total.commands,
        activity.per_s.commands,
        activity.per_s.input_bytes,
        activity.per_s.output_bytes,
        profile.throttle.as_ref().map_or(0, |rate| rate.per_s.get()),
        format_shares(&activity.commands),
        format_shares(&activity.keys),
        if profile.follows_redirects { "r" } else { "" },
    );
    write_report_line(text, line);
    text.push('\n');
}

/// Lines of CLIENT LIST with an empty `top-keys`.
pub(crate) fn without_key_names(lines: &str) -> String {
    const FIELD: &str = "top-keys=";
    let fields = lines.split(' ').map(|field| if field.starts_with(FIELD) { FIELD } else { field });
    fields.collect::<Vec<_>>().join(" ")
}

/// Names with their percentages: `get:80,set:20`.
fn format_shares(top: &HeavyHitters) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'=').add(b'%');
    let entry = |(name, percent)| format!("{}:{percent}", percent_encode(name, ESCAPED));
    top.shares().into_iter().map(entry).collect::<Vec<_>>().join(",")
}

/// The name of a connection's user; empty before authentication.
pub(crate) fn user_of(session: &Session) -> &str {
    session.user.as_ref().map_or("", |user| &user.name)
}

/// The `redir` field of CLIENT LIST: the client id of the REDIRECT target; 0 for none, -1 without
/// CLIENT TRACKING.
pub(crate) fn redirect(session: &Session) -> i64 {
    session
        .tracking
        .as_ref()
        .map_or(-1, |tracking| tracking.redirect.map_or(0, local_client_id) as i64)
}

/// The `flags` field of CLIENT LIST: Redis's letters for a client's state; `N` if none applies.
pub(crate) fn flags(session: &Session) -> String {
    let tracking = session.tracking.as_deref();
    let letters = [
        ('O', session.profile.is_monitor),
        ('P', session.topics.is_some()),
        ('x', session.queued.is_some()),
        ('b', session.is_delayed() || session.is_blocking()),
        ('c', session.closing),
        ('U', session.profile.local.starts_with('/')),
        ('r', session.options.reads_replicas),
        ('e', session.profile.no_evict),
        ('T', session.options.no_touch),
        ('t', tracking.is_some()),
        ('R', tracking.is_some_and(|tracking| tracking.is_broken)),
        ('B', tracking.is_some_and(|tracking| tracking.broadcast)),
    ];
    let set: String = letters.iter().filter(|(_, set)| *set).map(|(letter, _)| letter).collect();
    if set.is_empty() { "N".into() } else { set }
}
