//! Replies to COMMAND, in the shapes that redis-cli's hints and cluster clients expect: arrays in
//! RESP2, maps and sets in RESP3.

use std::sync::OnceLock;

use super::spec::{FindKeys, KeySpec, Spec};
use super::{
    Arg, COMMANDS, CommandCommand, CommandError, CommandFilter, find, find_full, help, keys_of,
};
use crate::glob;
use crate::resp::{Args, Encoder, Proto};

/// ACL categories in reply order: those of Redis, then Velodrome's own.
pub const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "bloom",
    "json",
    "search",
    "memcached",
];

/// Encodes the reply to COMMAND or one of its subcommands.
///
/// # Errors
/// If GETKEYS or GETKEYSANDFLAGS is given an invalid command. Nothing is written in that case.
pub fn encode(out: &mut Encoder<'_>, command: CommandCommand<'_>) -> Result<(), CommandError> {
    match command {
        CommandCommand::All => encode_infos(out, None),
        CommandCommand::Count => out.integer(COMMANDS.len() as i64),
        CommandCommand::Info { names } => encode_infos(out, Some(names)),
        CommandCommand::Docs { names } => encode_all_docs(out, names),
        CommandCommand::List { filter } => encode_list(out, filter),
        CommandCommand::GetKeys { request } => {
            let keys = keys_of(request)?;
            out.array(keys.clone().count());
            keys.for_each(|(key, _)| out.bulk(key));
        }
        CommandCommand::GetKeysAndFlags { request } => {
            let keys = keys_of(request)?;
            out.array(keys.clone().count());
            for (key, flags) in keys {
                out.array(2);
                out.bulk(key);
                encode_set(out, flags.iter().copied());
            }
        }
        CommandCommand::Help => {
            help::encode(out, find(b"command").expect("COMMAND is in the table"));
        }
    }
    Ok(())
}

/// A reply in RESP2 and in RESP3.
type Replies = [OnceLock<Vec<u8>>; 2];

/// Keeps a reply about all commands, for which clients ask when they connect.
fn encode_once(out: &mut Encoder<'_>, replies: &Replies, encode: fn(&mut Encoder<'_>)) {
    let (at, proto) = if out.is_resp3() { (1, Proto::Resp3) } else { (0, Proto::Resp2) };
    out.encoded(replies[at].get_or_init(|| {
        let mut reply = Vec::new();
        encode(&mut Encoder::new(&mut reply, proto));
        reply
    }));
}

/// Encodes the reply to COMMAND INFO. No names means all commands.
fn encode_infos(out: &mut Encoder<'_>, names: Option<Args<'_>>) {
    let Some(names) = names.filter(|names| !names.is_empty()) else {
        static REPLIES: Replies = [const { OnceLock::new() }; 2];
        return encode_once(out, &REPLIES, |out| {
            out.array(COMMANDS.len());
            COMMANDS.iter().for_each(|spec| encode_info(out, spec));
        });
    };
    out.array(names.len());
    for name in names.iter() {
        match find_full(name) {
            Some(spec) => encode_info(out, spec),
            None => out.null(),
        }
    }
}

/// Encodes a command's `COMMAND INFO` entry, including its subcommands.
pub fn encode_info(out: &mut Encoder<'_>, spec: &Spec) {
    let (first, last, step) = legacy_range(spec);
    out.array(10);
    out.bulk_str(spec.full_name);
    out.integer(i64::from(spec.arity));
    encode_set(out, spec.flags.names());
    out.integer(first);
    out.integer(last);
    out.integer(step);
    let categories = CATEGORIES.iter().filter(|category| spec.in_category(category));
    out.set(categories.clone().count());
    categories.for_each(|category| out.simple(&format!("@{category}")));
    out.set(spec.tips.len());
    spec.tips.iter().for_each(|tip| out.bulk_str(tip));
    out.set(spec.keys.len());
    spec.keys.iter().for_each(|keys| encode_key_spec(out, keys));
    if spec.subcommands.is_empty() {
        out.set(0);
    } else {
        out.array(spec.subcommands.len());
        spec.subcommands.iter().for_each(|spec| encode_info(out, spec));
    }
}

/// First key, last key and step, for clients that predate key specifications.
fn legacy_range(spec: &Spec) -> (i64, i64, i64) {
    let mut fixed = spec.keys.iter().filter(|keys| !keys.find.is_movable());
    let Some((first, last)) = fixed.next().map(|first| (first, fixed.next_back().unwrap_or(first)))
    else {
        return (0, 0, 0);
    };
    let begin = first.begin as i64;
    match last.find {
        FindKeys::One => (begin, last.begin as i64, 1),
        FindKeys::Two => (begin, last.begin as i64 + 1, 1),
        FindKeys::ToEnd { step } => (begin, -1, step as i64),
        FindKeys::AllButLast => (begin, -2, 1),
        FindKeys::Counted { .. } | FindKeys::Streams | FindKeys::AfterKeyword { .. } => (0, 0, 0),
    }
}

fn encode_set(out: &mut Encoder<'_>, names: impl Iterator<Item = &'static str> + Clone) {
    out.set(names.clone().count());
    names.for_each(|name| out.simple(name));
}

fn encode_key_spec(out: &mut Encoder<'_>, keys: &KeySpec) {
    out.map(3);
    out.bulk_str("flags");
    // The search type "unknown" implies this flag.
    encode_set(out, keys.flags.iter().copied().filter(|flag| *flag != "incomplete"));
    out.bulk_str("begin_search");
    match keys.find {
        FindKeys::Streams => return encode_keyword_search(out, "STREAMS", keys.begin, (-1, 2)),
        FindKeys::AfterKeyword { keywords: [word] } if !keys.flags.contains(&"incomplete") => {
            return encode_keyword_search(out, word, keys.begin, (0, 0));
        }
        FindKeys::AfterKeyword { .. } => {
            encode_typed(out, "unknown", &[]);
            out.bulk_str("find_keys");
            return encode_typed(out, "unknown", &[]);
        }
        _ => {}
    }
    encode_typed(out, "index", &[("index", keys.begin as i64)]);
    out.bulk_str("find_keys");
    let mut range = |last, step| {
        encode_typed(out, "range", &[("lastkey", last), ("keystep", step), ("limit", 0)]);
    };
    match keys.find {
        FindKeys::One => range(0, 1),
        FindKeys::Two => range(1, 1),
        FindKeys::ToEnd { step } => range(-1, step as i64),
        FindKeys::AllButLast => range(-2, 1),
        FindKeys::Streams | FindKeys::AfterKeyword { .. } => {}
        FindKeys::Counted { step } => {
            let numbers = [("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)];
            encode_typed(out, "keynum", &numbers);
        }
    }
}

/// Encodes a keyword-based `begin_search` and the `find_keys` range that follows it.
fn encode_keyword_search(
    out: &mut Encoder<'_>,
    keyword: &str,
    begin: usize,
    (last, limit): (i64, i64),
) {
    out.map(2);
    out.bulk_str("type");
    out.bulk_str("keyword");
    out.bulk_str("spec");
    out.map(2);
    out.bulk_str("keyword");
    out.bulk_str(keyword);
    out.bulk_str("startfrom");
    out.integer(begin as i64);
    out.bulk_str("find_keys");
    encode_typed(out, "range", &[("lastkey", last), ("keystep", 1), ("limit", limit)]);
}

/// Encodes the `{type, spec}` map of a key specification's `begin_search` or `find_keys`.
fn encode_typed(out: &mut Encoder<'_>, kind: &str, numbers: &[(&str, i64)]) {
    out.map(2);
    out.bulk_str("type");
    out.bulk_str(kind);
    out.bulk_str("spec");
    out.map(numbers.len());
    for (name, number) in numbers {
        out.bulk_str(name);
        out.integer(*number);
    }
}

/// Encodes the reply to COMMAND DOCS. No names means all commands.
fn encode_all_docs(out: &mut Encoder<'_>, names: Args<'_>) {
    if names.is_empty() {
        static REPLIES: Replies = [const { OnceLock::new() }; 2];
        return encode_once(out, &REPLIES, |out| {
            out.map(COMMANDS.len());
            COMMANDS.iter().for_each(|spec| encode_docs(out, spec));
        });
    }
    let known = names.iter().filter_map(find_full);
    out.map(known.clone().count());
    known.for_each(|spec| encode_docs(out, spec));
}

/// Encodes a command's name and `COMMAND DOCS` map, including its subcommands.
pub fn encode_docs(out: &mut Encoder<'_>, spec: &Spec) {
    let args = spec.args();
    let with_args = usize::from(!args.is_empty());
    let with_subcommands = usize::from(!spec.subcommands.is_empty());
    let with_deprecation = 3 * usize::from(spec.deprecated.is_some());
    out.bulk_str(spec.full_name);
    out.map(4 + with_deprecation + with_args + with_subcommands);
    encode_field(out, "summary", spec.summary);
    encode_field(out, "since", spec.since);
    encode_field(out, "group", spec.group);
    encode_field(out, "complexity", spec.complexity);
    if let Some((since, instead)) = spec.deprecated {
        out.bulk_str("doc_flags");
        encode_set(out, ["deprecated"].into_iter());
        encode_field(out, "deprecated_since", since);
        encode_field(out, "replaced_by", instead);
    }
    if with_args == 1 {
        encode_args(out, &args);
    }
    if with_subcommands == 1 {
        out.bulk_str("subcommands");
        out.map(spec.subcommands.len());
        spec.subcommands.iter().for_each(|spec| encode_docs(out, spec));
    }
}

fn encode_field(out: &mut Encoder<'_>, name: &str, text: &str) {
    out.bulk_str(name);
    out.bulk_str(text);
}

fn encode_args(out: &mut Encoder<'_>, args: &[Arg]) {
    out.bulk_str("arguments");
    out.array(args.len());
    args.iter().for_each(|arg| encode_arg(out, arg));
}

fn encode_arg(out: &mut Encoder<'_>, arg: &Arg) {
    let flags = [
        (arg.optional, "optional"),
        (arg.multiple, "multiple"),
        (arg.multiple_token, "multiple_token"),
    ];
    let flags = flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| name);
    let has = [
        arg.kind == "key",
        arg.token.is_some(),
        arg.since.is_some(),
        flags.clone().count() > 0,
        !arg.args.is_empty(),
    ];
    out.map(2 + has.into_iter().filter(|has| *has).count());
    match (arg.name, arg.token) {
        ("", Some(token)) => encode_field(out, "name", &token.to_ascii_lowercase()),
        (name, _) => encode_field(out, "name", name),
    }
    encode_field(out, "type", arg.kind);
    if arg.kind == "key" {
        out.bulk_str("key_spec_index");
        out.integer(arg.key_spec as i64);
    }
    if let Some(token) = arg.token {
        encode_field(out, "token", token);
    }
    if let Some(since) = arg.since {
        encode_field(out, "since", since);
    }
    if flags.clone().count() > 0 {
        out.bulk_str("flags");
        encode_set(out, flags);
    }
    if !arg.args.is_empty() {
        encode_args(out, &arg.args);
    }
}

/// Encodes the reply to COMMAND LIST.
fn encode_list(out: &mut Encoder<'_>, filter: CommandFilter<'_>) {
    let passes = |spec: &&Spec| match filter {
        CommandFilter::All => true,
        CommandFilter::Module(_) => false,
        CommandFilter::AclCategory(category) => std::str::from_utf8(category)
            .is_ok_and(|category| spec.in_category(&category.to_ascii_lowercase())),
        CommandFilter::Pattern(pattern) => {
            glob::matches_ignore_case(pattern, spec.full_name.as_bytes())
        }
    };
    let all = COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let listed = all.filter(passes);
    out.array(listed.clone().count());
    listed.for_each(|spec| out.bulk_str(spec.full_name));
}
