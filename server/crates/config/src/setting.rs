//! One setting: its names, and how its value is parsed and formatted.
//!
//! The flag `--max-memory` is `max_memory` in a file and `VELODROME_MAX_MEMORY` in the environment.
//! `set` must accept what `show` returns, and must leave the configuration unchanged on error.

use super::Config;

/// Another name for a setting, and the unit of bare numbers under that name.
#[derive(Clone, Copy, Debug)]
pub struct Alias {
    /// A flag or file key (written with dashes), or the exact name of an environment variable.
    pub name: &'static str,
    /// Appended to the value, such as `mb` for `MAX_MEMORY_MB`.
    pub unit: &'static str,
}

/// Whether a flag takes a value and may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One value.
    Single,
    /// Several values: the flag may be repeated, and its values are joined by commas.
    List,
    /// The bare flag means `yes`.
    Switch,
    /// One value that is never printed.
    Secret,
    /// A secret that has no flag, because command lines are visible to other users.
    SecretWithoutFlag,
}

impl Kind {
    /// Whether the value must not be shown.
    pub fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::SecretWithoutFlag)
    }
}

pub struct Setting {
    /// The flag without its dashes; the other names derive from it.
    pub name: &'static str,
    /// The placeholder for the value in `--help`.
    pub value: &'static str,
    /// The description in `--help`.
    pub help: &'static str,
    pub kind: Kind,
    /// Alternative flags and file keys.
    pub aliases: &'static [Alias],
    /// Alternative environment variables. The one derived from `name` takes precedence.
    pub env: &'static [Alias],
    /// Parses the text into the configuration. The error states what was expected.
    pub set: fn(&mut Config, &str) -> Result<(), String>,
    /// Returns the current value as text.
    pub show: fn(&Config) -> String,
}

/// The `set` and `show` of a [`Setting`].
type Accessors = (fn(&mut Config, &str) -> Result<(), String>, fn(&Config) -> String);

/// The `Accessors` of a field of `Config`, from its parser and, unless that is `Display`, its
/// formatter.
macro_rules! field {
    ($($name:ident).+, $parse:expr) => {
        field!($($name).+, $parse, |value| format!("{value}"))
    };
    ($($name:ident).+, $parse:expr, $show:expr) => {
        (
            |config, text| $parse(text).map(|value| config.$($name).+ = value),
            |config| $show(config.$($name).+.clone()),
        )
    };
}
pub(crate) use field;

/// An alias under which bare numbers have the setting's own unit.
pub(crate) const fn plain(name: &'static str) -> Alias {
    Alias { name, unit: "" }
}

/// The environment variable for a flag or a file key.
pub(crate) fn env_name(name: &str) -> String {
    format!("VELODROME_{}", name.to_ascii_uppercase().replace('-', "_"))
}

impl Setting {
    /// A setting with one value and no aliases.
    pub(crate) const fn new(
        name: &'static str,
        value: &'static str,
        help: &'static str,
        (set, show): Accessors,
    ) -> Setting {
        Setting { name, value, help, kind: Kind::Single, aliases: &[], env: &[], set, show }
    }

    pub const fn kind(mut self, kind: Kind) -> Setting {
        self.kind = kind;
        self
    }

    pub const fn aliases(mut self, aliases: &'static [Alias]) -> Setting {
        self.aliases = aliases;
        self
    }

    pub const fn env(mut self, env: &'static [Alias]) -> Setting {
        self.env = env;
        self
    }

    /// The environment variable derived from the name.
    pub fn env_name(&self) -> String {
        env_name(self.name)
    }

    /// The key in a file derived from the name.
    pub fn file_key(&self) -> String {
        self.name.replace('-', "_")
    }

    /// Its flags and file keys, with dashes: its own name, then the aliases.
    pub(crate) fn names(&self) -> impl Iterator<Item = Alias> {
        std::iter::once(plain(self.name)).chain(self.aliases.iter().copied())
    }

    /// The current value, with secrets redacted.
    pub fn shown(&self, config: &Config) -> String {
        let text = (self.show)(config);
        if self.kind.is_secret() && !text.is_empty() { "(set, not shown)".into() } else { text }
    }
}
