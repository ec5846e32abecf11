//! CONFIG REWRITE: saves the settings that were changed at run time to the configuration file.
//!
//! Only those that a restart would lose are written, so the rest of the file stays as it is, with its
//! comments. The new text is loaded before it replaces the file, and so cannot prevent a start.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::error::{ConfigError, Origin};
use super::load::{Format, Loaded, ReadFile, environment, read_to_limit};
use super::redis_directives::Translation;
use super::setting::Setting;
use super::{Config, file, redis_conf, redis_names, sections, settings};

/// Loads the configuration as the next start would, with these files.
type Load<'a> = &'a dyn Fn(ReadFile<'_>) -> Result<Loaded, ConfigError>;

/// Saves the `current` values of the wanted settings to this process's configuration file. Returns
/// a warning for each that a flag or a variable will override.
///
/// # Errors
/// Says why the file is unchanged.
pub fn rewrite_file(
    current: &Config,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<Vec<String>, String> {
    static WRITER: Mutex<()> = Mutex::new(());
    let _writer = WRITER.lock().unwrap_or_else(PoisonError::into_inner);
    let load: Load<'_> = &|read_file| Config::load(std::env::args_os(), environment(), read_file);
    let Some(Rewrite { path, text, warnings }) = plan(current, is_wanted, load, &read_to_limit)?
    else {
        return Ok(Vec::new());
    };
    replace(Path::new(&path), &text).map_err(|error| {
        format!("{path}: {error}: the node must be able to write the file and its directory")
    })?;
    Ok(warnings)
}

/// The new content of a file.
#[derive(Debug)]
struct Rewrite {
    path: String,
    text: String,
    warnings: Vec<String>,
}

/// Decides what to write; `None` if the file is up to date.
fn plan(
    current: &Config,
    is_wanted: &dyn Fn(&str) -> bool,
    load: Load<'_>,
    read_file: ReadFile<'_>,
) -> Result<Option<Rewrite>, String> {
    let invalid =
        |error: ConfigError| format!("a node would not start: {}", error.problems.join("; "));
    let Loaded { config: saved, file: path, .. } = load(read_file).map_err(invalid)?;
    let differs = |it: &Setting, other: &Config| (it.show)(current) != (it.show)(other);
    let is_mutable = |name: &str| redis_names::mutable_name(name).is_some() || name == "replicas";
    let changed = settings::all().map(|(_, setting)| setting);
    let changed: Vec<_> = changed
        .filter(|it| is_mutable(it.name) && is_wanted(it.name) && differs(it, &saved))
        .collect();
    if changed.is_empty() {
        return Ok(None);
    }
    let text = read_file(Path::new(&path)).map_err(|error| format!("{path}: {error}"))?;
    let mut text = text.trim_start_matches('\u{feff}').to_owned();
    for setting in &changed {
        text = match Format::of(&path, &text) {
            Format::Redis => with_directive(&text, setting, current),
            Format::TomlOrJson => with_key(&path, text, setting, current)?,
            Format::Memcached(_) => {
                return Err(format!(
                    "{path} has memcached's flags, which are not rewritten: edit it"
                ));
            }
        };
    }

    let read_next: ReadFile<'_> =
        &|file| if file == Path::new(&path) { Ok(text.clone()) } else { read_file(file) };
    let (next, mut warnings) = (load(read_next).map_err(invalid)?, Vec::new());
    for Setting { name, .. } in changed.into_iter().filter(|it| differs(it, &next.config)) {
        match next.origin(name) {
            Some(origin @ (Origin::Flag(_) | Origin::Environment(_))) => {
                warnings.push(format!("{name} is saved in {path}, but the {origin} overrides it"));
            }
            _ => return Err(format!("{path}: {name} cannot be set in this file: edit it")),
        }
    }
    Ok(Some(Rewrite { path, text, warnings }))
}

/// A redis.conf in which one line replaces those that set `setting`.
fn with_directive(text: &str, setting: &Setting, current: &Config) -> String {
    let (name, value) = redis_names::directive(current, setting.name);
    let mut line = format!("{name} {}", quoted(&value));
    let mut lines: Vec<String> = Vec::new();
    let (mut place, mut has_include) = (None, false);
    for old in text.lines() {
        let words = redis_conf::words_of(old).unwrap_or_default();
        let Some((name, words)) = words.split_first() else {
            lines.push(old.to_owned());
            continue;
        };
        match redis_conf::translate(name, words) {
            Translation::Sets(name, _) if name == setting.name => place = Some(lines.len()),
            // Redis's own rewrite repeats the password there.
            _ if name == "user" && setting.name == "requirepass" => {}
            _ => lines.push(old.to_owned()),
        }
        // An included file would override the lines before it.
        if name == "include" {
            (place, has_include) = (None, true);
        }
    }
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    // Its values would add to those of an included file.
    if has_include && redis_conf::ACCUMULATING.contains(&setting.name) && !value.is_empty() {
        line = format!("{} \"\"{newline}{line}", setting.name);
    }
    lines.insert(place.unwrap_or(lines.len()), line);
    lines.join(newline) + newline
}

/// A value in the syntax of a redis.conf.
fn quoted(value: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
    if value.split(' ').all(|word| !word.is_empty() && word.bytes().all(is_plain)) {
        return value.to_owned();
    }
    let escape = |byte: u8| match is_plain(byte) || byte == b' ' {
        true => char::from(byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", value.bytes().map(escape).collect::<String>())
}

/// A TOML or JSON file in which the keys of `setting` have its current value, or which has a new key.
fn with_key(
    path: &str,
    mut text: String,
    setting: &Setting,
    current: &Config,
) -> Result<String, String> {
    let entries = file::entries(path, &text).map_err(|_| format!("{path} cannot be parsed"))?;
    let value = (setting.show)(current);
    // JSON's strings are valid in TOML too.
    let value = match value.parse::<i64>() {
        Ok(number) if number.to_string() == value => value,
        _ => serde_json::Value::from(value).to_string(),
    };
    let sets = |key: &str| sections::find(key).is_some_and(|(it, _)| it.name == setting.name);
    let mut spans: Vec<Range<usize>> =
        entries.iter().filter(|entry| sets(&entry.key)).map(|entry| entry.span.clone()).collect();
    spans.sort_by_key(|span| span.start);
    let key = setting.file_key();
    if !spans.is_empty() {
        spans.into_iter().rev().for_each(|span| text.replace_range(span, &value));
    } else if file::is_json(path, &text) {
        let members = text.trim_end().strip_suffix('}').unwrap_or_default().trim_end();
        let comma = if members.ends_with('{') { "" } else { "," };
        text = format!("{members}{comma}\n  \"{key}\": {value}\n}}\n");
    } else {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        // Below the first table it would be a key of that table.
        let has_tables = text.lines().any(|line| line.trim_start().starts_with('['));
        text.insert_str(if has_tables { 0 } else { text.len() }, &format!("{key} = {value}\n"));
    }
    Ok(text)
}

/// Replaces a file atomically, keeping its permissions and any symbolic link to it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let mode = fs::metadata(&path)?.permissions().mode();
    // Nodes on one host may share the file.
    let next = path.with_extension(format!("{}.new", std::process::id()));
    let write = || {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
        file.write_all(text.as_bytes())?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.sync_all()?;
        fs::rename(&next, &path)
    };
    write().inspect_err(|_| _ = fs::remove_file(&next))?;
    File::open(path.parent().unwrap_or(&path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    /// Starts with a file and flags, runs a CONFIG SET, and plans the rewrite.
    fn rewritten(
        text: &str,
        flags: &str,
        pairs: &[(&str, &str)],
    ) -> Result<Option<Rewrite>, String> {
        let args = format!("velodrome --config node.conf {flags}");
        let load: Load<'_> = &|read_file| {
            Config::load(args.split_whitespace().map(OsString::from), Default::default(), read_file)
        };
        let read_file: ReadFile<'_> = &|path| {
            Ok(if path.ends_with("node.conf") { text } else { "timeout 9\nsave 5 5\n" }.to_owned())
        };
        let mut config = load(read_file).unwrap().config;
        redis_names::set(&mut config, pairs).unwrap();
        plan(&config, &|_| true, load, read_file)
    }

    #[test]
    fn only_changed_settings_are_written_and_comments_stay() {
        let pairs = [("timeout", "30"), ("maxmemory-policy", "allkeys-lfu")];
        for (before, after) in [
            ("", "timeout = 30\neviction = \"lfu\"\n"),
            (
                "# mine\ntimeout = 5 # s\nshards = 2",
                "# mine\ntimeout = 30 # s\nshards = 2\neviction = \"lfu\"\n",
            ),
            (
                "[cache]\nevictionPolicy = 'lru'\n",
                "timeout = 30\n[cache]\nevictionPolicy = \"lfu\"\n",
            ),
            ("\u{feff}{}", "{\n  \"timeout\": 30,\n  \"eviction\": \"lfu\"\n}\n"),
            (
                "{\"cache\": {\"policy\": \"lru\"}}",
                "{\"cache\": {\"policy\": \"lfu\"},\n  \"timeout\": 30\n}\n",
            ),
            (
                "# mine\r\nTIMEOUT 1\r\ntimeout 2\r\nhz 10\r\n",
                "# mine\r\ntimeout 30\r\nhz 10\r\nmaxmemory-policy allkeys-lfu\r\n",
            ),
            (
                "timeout 1\ninclude more\n",
                "include more\ntimeout 30\nmaxmemory-policy allkeys-lfu\n",
            ),
        ] {
            assert_eq!(rewritten(before, "", &pairs).unwrap().unwrap().text, after);
            assert!(rewritten(after, "", &pairs).unwrap().is_none(), "{after}");
        }
    }

    /// `plan` fails unless the new text yields the values.
    #[test]
    fn any_value_is_read_back_from_each_format() {
        let pairs = [
            ("requirepass", "a  \"é\\ '#\nb"),
            ("default-ttl", "1500ms"),
            ("loglevel", "error"),
            ("save", "60 1 300 2"),
            ("maxmemory", "50%"),
            ("appendonly", "yes"),
            ("notify-keyspace-events", "Ex$"),
            ("client-output-buffer-limit", "pubsub 1mb 0 0"),
            ("alert-hit-ratio", "0.5"),
            ("slowlog-log-slower-than", "-1"),
        ];
        let redis = "dir /d\nuser default on nopass ~* &* +@all\ninclude more\n";
        for text in ["dir = '/d'", "{\"dir\": \"/d\"}", redis] {
            assert!(rewritten(text, "", &pairs).unwrap().unwrap().warnings.is_empty(), "{text}");
        }
        assert_eq!(
            rewritten("save 1 1\n", "", &[("save", "")]).unwrap().unwrap().text,
            "save \"\"\n"
        );
    }

    /// `plan` fails unless the new text yields the value.
    #[test]
    fn every_setting_survives_a_rewrite() {
        let base = Config { data_dir: Some("/d".into()), ..Config::default() };
        for (_, Setting { name, .. }) in settings::all() {
            for (value, config) in redis_names::tests::samples(&base, name) {
                // CONFIG SET accepts a few values with which a node would not start.
                let starts = (settings::named(name).set)(&mut base.clone(), value).is_ok()
                    && crate::rules::violations(&config).is_empty();
                if !starts || config == base {
                    continue;
                }
                for text in ["dir = '/d'", "dir /d"] {
                    let planned = rewritten(text, "", &[(name, value)]);
                    assert!(planned.is_ok(), "{name} {value} in {text}: {planned:?}");
                }
            }
        }
    }

    #[test]
    fn what_a_restart_would_not_honour_is_reported() {
        let overridden = rewritten("", "--timeout 1", &[("timeout", "2")]).unwrap().unwrap();
        assert!(overridden.warnings[0].ends_with("the flag --timeout overrides it"));
        assert!(rewritten("", "", &[("save", "1 1")]).unwrap_err().contains("would not start"));
        assert!(rewritten("-m 64\n", "", &[("timeout", "2")]).unwrap_err().contains("memcached"));
    }
}
