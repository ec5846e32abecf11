//! memcached's command-line flags, such as `-p 11211 -m 1024`.

use super::args::with_unit;

/// The long form of each flag.
const LONG_FORMS: [(&str, char); 33] = [
    ("auth-file", 'Y'),
    ("conn-limit", 'c'),
    ("daemon", 'd'),
    ("disable-cas", 'C'),
    ("disable-dumping", 'X'),
    ("disable-evictions", 'M'),
    ("disable-flush-all", 'F'),
    ("disable-watch", 'W'),
    ("enable-coredumps", 'r'),
    ("enable-largepages", 'L'),
    ("enable-sasl", 'S'),
    ("enable-shutdown", 'A'),
    ("enable-ssl", 'Z'),
    ("extended", 'o'),
    ("listen", 'l'),
    ("listen-backlog", 'b'),
    ("lock-memory", 'k'),
    ("max-item-size", 'I'),
    ("max-reqs-per-event", 'R'),
    ("memory-file", 'e'),
    ("memory-limit", 'm'),
    ("napi-ids", 'N'),
    ("pidfile", 'P'),
    ("port", 'p'),
    ("protocol", 'B'),
    ("slab-growth-factor", 'f'),
    ("slab-min-size", 'n'),
    ("threads", 't'),
    ("udp-port", 'U'),
    ("unix-mask", 'a'),
    ("unix-socket", 's'),
    ("user", 'u'),
    ("verbose", 'v'),
];

/// The options of `-o` that only tune memcached's hash table, slabs, LRU, logs or `ext_path`.
const TUNING_OPTIONS: &str = "
    ext_compact_under ext_drop_under ext_drop_unread ext_io_depth ext_item_age ext_item_size
    ext_low_ttl ext_max_frag ext_max_sleep ext_page_size ext_recache_rate ext_threads ext_wbuf_size
    hash_algorithm hashpower hot_lru_pct hot_max_factor inline_ascii_resp lru_crawler
    lru_crawler_sleep lru_crawler_tocrawl lru_maintainer maxconns_fast modern no_chunked_items
    no_drop_privileges no_hashexpand no_inline_ascii_resp no_lru_crawler no_lru_maintainer
    no_maxconns_fast no_modern no_slab_automove no_slab_reassign resp_obj_mem_limit slab_automove
    slab_automove_freeratio slab_automove_ratio slab_automove_window slab_chunk_max slab_reassign
    slab_sizes tail_repair_time track_sizes warm_lru_pct warm_max_factor watcher_logbuf_size
    worker_logbuf_size";

const TLS_ADVICE: &str = "for TLS, set --memcached-tls-port, --tls-cert-file and --tls-key-file";

/// How a memcached flag is translated.
enum Translation {
    /// Sets the named setting to the flag's value; a bare number has this unit.
    Sets(&'static str, &'static str),
    /// Takes no value, and sets the named setting to this constant.
    Implies(&'static str, &'static str),
    /// Names the user to run as.
    User,
    /// Takes a comma-separated list of options.
    Options,
    /// Accepted, but has no effect. The field is whether the flag takes a value.
    Ignored(bool),
    /// Accepted only with one of these values (never, if there are none); otherwise this error.
    Restricted(&'static [&'static str], &'static str),
}

use Translation::{Ignored, Implies, Options, Restricted, Sets, User};

fn translation(letter: char) -> Option<Translation> {
    Some(match letter {
        'p' => Sets("memcached-port", ""),
        'm' => Sets("max-memory", "mb"),
        'c' => Sets("maxclients", ""),
        't' => Sets("shards", ""),
        'l' => Sets("bind", ""),
        'I' => Sets("value-len-max", ""),
        'M' => Implies("eviction", "noeviction"),
        'u' => User,
        'o' => Options,
        // `-X` and `-W` disable commands that a node does not have.
        'v' | 'd' | 'k' | 'r' | 'L' | 'C' | 'A' | 'X' | 'W' => Ignored(false),
        'P' | 'f' | 'n' | 'D' | 'R' | 'b' | 'a' | 'N' => Ignored(true),
        'e' => Restricted(&[], "to keep the items across restarts, set --data-dir and --save"),
        'U' => Restricted(&["0"], "UDP is not supported: expected 0"),
        'B' => Restricted(&["ascii", "binary", "auto"], "expected ascii, binary or auto"),
        's' => Restricted(
            &[],
            "memcached clients must use TCP: --unix-socket serves only Redis clients",
        ),
        'Y' => Restricted(&[], "define users in --aclfile"),
        'S' => {
            Restricted(&[], "SASL needs no flag: set --requirepass, or define users in --aclfile")
        }
        'F' => Restricted(&[], "restrict flush_all with ACL rules in --aclfile"),
        'Z' => Restricted(&[], TLS_ADVICE),
        _ => return None,
    })
}

/// The result of extracting memcached's flags.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Extracted {
    /// Settings by canonical name, with their unparsed values.
    pub values: Vec<(&'static str, String)>,
    /// Flags that were accepted and ignored.
    pub ignored: Vec<String>,
    /// The user to run as.
    pub user: Option<String>,
    /// The remaining arguments.
    pub remaining: Vec<String>,
}

impl Extracted {
    /// Adds a value. Several `-l` add up.
    fn set(&mut self, name: &'static str, text: String) {
        match self.values.iter_mut().find(|it| it.0 == name && name == "bind") {
            Some((_, addresses)) => *addresses = format!("{addresses},{text}"),
            None => self.values.push((name, text)),
        }
    }

    /// Adds one option of `-o`.
    fn add_option(&mut self, option: &str) -> Result<(), String> {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let refuse = |advice| Err(format!("-o {name}: {advice}"));
        match name {
            "idle_timeout" => self.set("timeout", value.into()),
            "read_buf_mem_limit" => self.set("client-memory-max", with_unit(value, "mb")),
            "ext_path" => return refuse("all items are kept in memory: size it with --max-memory"),
            "temporary_ttl" => {
                return refuse("to exempt items from eviction, set --keep-databases");
            }
            "drop_privileges" => {
                return refuse("filter system calls as the packaged systemd unit does");
            }
            "sock_cookie_id" => return refuse("match the node's ports in the firewall"),
            _ if name.starts_with("ssl_") => return refuse(TLS_ADVICE),
            _ if name.starts_with("proxy_") => {
                return refuse("a cluster needs no proxy: set --peers");
            }
            _ if TUNING_OPTIONS.split_whitespace().any(|it| it == name) => {
                self.ignored.push(format!("-o {name}"))
            }
            _ => return refuse("unknown option"),
        }
        Ok(())
    }
}

/// Turns a flag such as `--threads=4` into `-t4`; leaves any other argument unchanged.
pub(crate) fn shortened(arg: String) -> String {
    let (name, value) = arg.split_once('=').unwrap_or((&arg, ""));
    match LONG_FORMS.iter().find(|(long, _)| name.strip_prefix("--") == Some(long)) {
        // Its optional level would be read as further flags.
        Some((_, 'v')) => "-v".into(),
        Some((_, letter)) => format!("-{letter}{value}"),
        None => arg,
    }
}

/// Extracts memcached's flags. `is_ours` identifies single-dash arguments that are our own flags.
pub(crate) fn extract(
    args: Vec<String>,
    is_ours: impl Fn(&str) -> bool,
) -> Result<Extracted, String> {
    let mut extracted = Extracted::default();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        let mut letters = arg.strip_prefix('-').unwrap_or_default().chars();
        if is_ours(&arg) || letters.clone().next().and_then(translation).is_none() {
            extracted.remaining.push(arg);
            continue;
        }
        while let Some(letter) = letters.next() {
            let flag = format!("-{letter}");
            let unknown = || format!("unknown flag {flag} in {arg}: see velodrome --help");
            let translation = translation(letter).ok_or_else(unknown)?;
            let has_value = match translation {
                Sets(..) | User | Options | Ignored(true) => true,
                Restricted(values, _) => !values.is_empty(),
                Implies(..) | Ignored(false) => false,
            };
            let mut value: String =
                if has_value { letters.by_ref().collect() } else { String::new() };
            if has_value && value.is_empty() {
                value = args.next().ok_or_else(|| format!("{flag} needs a value"))?;
            }
            match translation {
                Sets(name, _) if letter == 'I' => extracted.set(name, with_binary_suffix(&value)),
                Sets(name, unit) => extracted.set(name, with_unit(&value, unit)),
                Implies(name, text) => extracted.set(name, text.into()),
                User => extracted.user = Some(value),
                Options => value.split(',').try_for_each(|it| extracted.add_option(it))?,
                Ignored(_) => extracted.ignored.push(flag),
                Restricted(values, _) if values.contains(&&*value) => {}
                Restricted(_, reason) => {
                    return Err(format!("{flag} {value}: {reason}").replace(" :", ":"));
                }
            }
        }
    }
    Ok(extracted)
}

/// The flags in a memcached.conf, which has one on each line. `None` if the text is something else.
pub(crate) fn in_file(text: &str) -> Option<Vec<String>> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
    // Debian's start script has this one directive of its own.
    let lines: Vec<&str> =
        lines.filter(|line| !line.is_empty() && !line.starts_with("logfile")).collect();
    let is_flags = !lines.is_empty() && lines.iter().all(|line| line.starts_with('-'));
    let words = lines.into_iter().flat_map(str::split_whitespace);
    is_flags.then(|| words.map(|word| shortened(word.into())).collect())
}

/// Makes a size suffix binary: `2m` means 2 MiB to memcached, but 2 MB to Redis and to us.
fn with_binary_suffix(size: &str) -> String {
    if size.ends_with(['k', 'm', 'K', 'M']) { format!("{size}b") } else { size.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Extracted, String> {
        extract(line.split(' ').map(str::to_owned).collect(), |arg| arg.starts_with("-port"))
    }

    #[test]
    fn a_typical_memcached_command_line_is_accepted() {
        let extracted = read("-d -m 1024 -p11211 -vv -c 4096 -I 2m -M -u memcache -U 0").unwrap();
        let expected = [
            ("max-memory", "1024mb"),
            ("memcached-port", "11211"),
            ("maxclients", "4096"),
            ("value-len-max", "2mb"),
            ("eviction", "noeviction"),
        ];
        assert_eq!(extracted.values, expected.map(|(name, text)| (name, text.to_owned())));
        assert_eq!(extracted.ignored, ["-d", "-v", "-v"]);
        assert_eq!(extracted.user.as_deref(), Some("memcache"));
        assert!(extracted.remaining.is_empty());
    }

    #[test]
    fn a_file_may_have_long_forms_and_extended_options() {
        let text = "--port=1\n--listen ::1\n-l 10.0.0.1\n--verbose=2\n-o modern,idle_timeout=30\n";
        let extracted = extract(in_file(text).unwrap(), |_| false).unwrap();
        let expected = [("memcached-port", "1"), ("bind", "::1,10.0.0.1"), ("timeout", "30")];
        assert_eq!(extracted.values, expected.map(|(name, text)| (name, text.to_owned())));
        assert_eq!(extracted.ignored, ["-v", "-o modern"]);
        assert!(LONG_FORMS.iter().all(|(_, letter)| translation(*letter).is_some()));
    }

    #[test]
    fn other_arguments_are_kept_and_unsupported_flags_are_explained() {
        let extracted = read("-port 8081 --shards 2 -m 64 -h").unwrap();
        assert_eq!(extracted.remaining, ["-port", "8081", "--shards", "2", "-h"]);
        for (line, fragment) in [
            ("-U 11211", "-U 11211: UDP is not supported"),
            ("-S", "-S: SASL needs no flag"),
            ("-s /run/memcached.sock", "-s: memcached clients must use TCP"),
            ("-e /dev/shm/items", "-e: to keep the items"),
            ("-o modern,ssl_verify_mode=2", "-o ssl_verify_mode: for TLS"),
            ("-o idle_timeuot=1", "-o idle_timeuot: unknown option"),
            ("-m", "-m needs a value"),
            ("-vq", "unknown flag -q"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(fragment), "{error}");
        }
    }
}
