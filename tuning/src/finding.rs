//! The result of one check.

use serde::Serialize;

use crate::knob;
use crate::tree::Tree;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No change is needed.
    Good,
    /// The host does not expose this information.
    Unknown,
    /// It could be better.
    Advice,
    /// It costs a lot of performance, or can make a node fail.
    Important,
}

/// A kernel setting in `/proc` or `/sys`, with its recommended value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The file, relative to the root.
    pub path: String,
    /// Its current value; `None` if the host has no such file or does not show it.
    pub found: Option<String>,
    /// The recommended value; equal to the current one if that is acceptable.
    pub wanted: String,
    /// Whether `apply` may change it. Such a change takes effect at once, can be undone at once,
    /// and is no security risk.
    pub safe: bool,
}

impl Setting {
    /// The current setting at `path`, which should be `recommended`.
    pub(crate) fn new(tree: &Tree, path: &str, recommended: &str) -> Setting {
        Setting {
            path: path.to_owned(),
            found: knob::read(tree, path),
            wanted: recommended.to_owned(),
            safe: knob::is_writable(path),
        }
    }

    /// Whether the setting exists and differs from the recommended value.
    #[must_use]
    pub fn needs_change(&self) -> bool {
        self.found.as_ref().is_some_and(|found| *found != self.wanted)
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What was checked.
    pub check: &'static str,
    /// The area to which the check belongs.
    pub area: &'static str,
    /// The severity.
    pub verdict: Verdict,
    /// The current state.
    pub found: String,
    /// The recommended state.
    pub wanted: String,
    /// Why it matters.
    pub why: &'static str,
    /// The command that fixes it; empty if nothing is wrong.
    pub fix: String,
    /// The settings that were checked, including correct ones.
    pub settings: Vec<Setting>,
    /// Lines for the `[Service]` section of a systemd unit.
    pub unit: Vec<String>,
}

/// What the function of a check returns: a finding without the parts that are in the table of
/// checks.
pub(crate) struct Assessment {
    pub(crate) verdict: Verdict,
    pub(crate) found: String,
    pub(crate) recommended: Option<String>,
    pub(crate) fix: Option<String>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) unit: Vec<String>,
}

impl Assessment {
    pub(crate) fn new(verdict: Verdict, found: impl Into<String>) -> Assessment {
        let found = found.into();
        Assessment {
            verdict,
            found,
            recommended: None,
            fix: None,
            settings: Vec::new(),
            unit: Vec::new(),
        }
    }

    pub(crate) fn good(found: impl Into<String>) -> Assessment {
        Assessment::new(Verdict::Good, found)
    }

    pub(crate) fn advice(found: impl Into<String>) -> Assessment {
        Assessment::new(Verdict::Advice, found)
    }

    pub(crate) fn important(found: impl Into<String>) -> Assessment {
        Assessment::new(Verdict::Important, found)
    }

    pub(crate) fn unknown() -> Assessment {
        Assessment::new(Verdict::Unknown, "not reported by this host")
    }

    /// Replaces the recommended state from the table.
    pub(crate) fn recommended(mut self, recommended: impl Into<String>) -> Assessment {
        self.recommended = Some(recommended.into());
        self
    }

    /// Sets the suggested fix, instead of the commands derived from the settings.
    pub(crate) fn fix(mut self, fix: impl Into<String>) -> Assessment {
        self.fix = Some(fix.into());
        self
    }

    pub(crate) fn setting(mut self, setting: Setting) -> Assessment {
        self.settings.push(setting);
        self
    }

    pub(crate) fn settings(mut self, settings: impl IntoIterator<Item = Setting>) -> Assessment {
        self.settings.extend(settings);
        self
    }

    /// Adds a line for the `[Service]` section of the generated systemd unit.
    pub(crate) fn unit(mut self, line: impl Into<String>) -> Assessment {
        self.unit.push(line.into());
        self
    }

    /// The command to show; empty if nothing is wrong.
    pub(crate) fn command(&self) -> String {
        if self.verdict < Verdict::Advice {
            return String::new();
        }
        let commands = self.settings.iter().filter(|setting| setting.needs_change());
        let commands = commands.map(|setting| knob::command(&setting.path, &setting.wanted));
        self.fix.clone().unwrap_or_else(|| commands.collect::<Vec<_>>().join("; "))
    }
}
