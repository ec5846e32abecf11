//! memcached's command-line flags, such as `-p 11211 -m 1024`.

use super::args::with_unit;

/// How a memcached flag is translated.
enum Translation {
    /// Sets the named setting to the flag's value; a bare number has this unit.
    Sets(&'static str, &'static str),
    /// Takes no value, and sets the named setting to this constant.
    Implies(&'static str, &'static str),
    /// Accepted, but has no effect. The field is whether the flag takes a value.
    Ignored(bool),
    /// Accepted only with one of these values (never, if there are none); otherwise this error.
    Restricted(&'static [&'static str], &'static str),
}

use Translation::{Ignored, Implies, Restricted, Sets};

fn translation(letter: char) -> Option<Translation> {
    Some(match letter {
        'p' => Sets("memcached-port", ""),
        'm' => Sets("max-memory", "mb"),
        'c' => Sets("maxclients", ""),
        't' => Sets("shards", ""),
        'l' => Sets("bind", ""),
        'I' => Sets("value-len-max", ""),
        'M' => Implies("eviction", "noeviction"),
        'v' | 'd' | 'k' | 'r' | 'L' | 'C' | 'A' | 'X' | 'W' => Ignored(false),
        'u' | 'P' | 'f' | 'n' | 'D' | 'R' | 'b' | 'a' | 'o' | 'N' => Ignored(true),
        'U' => Restricted(&["0"], "UDP is not supported: expected 0"),
        'B' => Restricted(
            &["auto", "ascii"],
            "only the text protocol is supported: expected ascii or auto",
        ),
        's' => Restricted(
            &[],
            "memcached clients must use TCP: --unix-socket serves only Redis clients",
        ),
        'Y' => Restricted(&[], "define users in --aclfile"),
        'S' => Restricted(&[], "SASL is not supported: define users in --aclfile"),
        'F' => Restricted(&[], "restrict flush_all with ACL rules in --aclfile"),
        'Z' => {
            Restricted(&[], "for TLS, set --memcached-tls-port, --tls-cert-file and --tls-key-file")
        }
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
    /// The remaining arguments.
    pub remaining: Vec<String>,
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
                Sets(..) | Ignored(true) => true,
                Restricted(values, _) => !values.is_empty(),
                Implies(..) | Ignored(false) => false,
            };
            let mut value: String =
                if has_value { letters.by_ref().collect() } else { String::new() };
            if has_value && value.is_empty() {
                value = args.next().ok_or_else(|| format!("{flag} needs a value"))?;
            }
            match translation {
                Sets(name, _) if letter == 'I' => {
                    extracted.values.push((name, with_binary_suffix(&value)))
                }
                Sets(name, unit) => extracted.values.push((name, with_unit(&value, unit))),
                Implies(name, text) => extracted.values.push((name, text.into())),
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
    is_flags.then(|| lines.into_iter().flat_map(str::split_whitespace).map(str::to_owned).collect())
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
        assert_eq!(extracted.ignored, ["-d", "-v", "-v", "-u"]);
        assert!(extracted.remaining.is_empty());
    }

    #[test]
    fn other_arguments_are_kept_and_unsupported_flags_are_explained() {
        let extracted = read("-port 8081 --shards 2 -m 64 -h").unwrap();
        assert_eq!(extracted.remaining, ["-port", "8081", "--shards", "2", "-h"]);
        for (line, fragment) in [
            ("-U 11211", "-U 11211: UDP is not supported"),
            ("-S", "-S: SASL is not supported"),
            ("-s /run/memcached.sock", "-s: memcached clients must use TCP"),
            ("-m", "-m needs a value"),
            ("-vq", "unknown flag -q"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(fragment), "{error}");
        }
    }
}
