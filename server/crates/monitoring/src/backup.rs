//! The state of a cluster's backups, as `velodrome cluster backup` reports it.

use serde::{Deserialize, Serialize};
use velodrome_protocol::command::BackupReport;

/// Characters of an error message that are kept.
const ERROR_LEN_MAX: usize = 400;

/// The outcome of the latest backups. Times are Unix times in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// When this was last updated; 0 if never. Of two states, the later one counts.
    pub reported_ms: u64,
    /// When the last complete backup was stored.
    pub completed_ms: Option<u64>,
    /// Why the last attempt failed, on one line.
    pub error: Option<String>,
    /// The age at which the last backup is overdue; 0 for never.
    pub max_age_s: u64,
}

impl BackupStatus {
    /// The state after a report at `now_ms`.
    #[must_use]
    pub fn after(&self, report: &BackupReport<'_>, now_ms: u64) -> Self {
        let one_line = |bytes: &[u8]| {
            let visible = |ch: char| if ch.is_control() { ' ' } else { ch };
            String::from_utf8_lossy(bytes).chars().take(ERROR_LEN_MAX).map(visible).collect()
        };
        Self {
            // The previous report may have gone to a node whose clock is ahead.
            reported_ms: now_ms.max(self.reported_ms.saturating_add(1)),
            completed_ms: report.is_complete.then_some(now_ms).or(self.completed_ms),
            error: match report.error {
                None if !report.is_complete => self.error.clone(),
                error => error.map(one_line),
            },
            max_age_s: report.max_age_s.unwrap_or(self.max_age_s),
        }
    }

    /// The age of the last complete backup, if there is one.
    pub fn age_s(&self, now_ms: u64) -> Option<u64> {
        self.completed_ms.map(|at_ms| now_ms.saturating_sub(at_ms) / 1000)
    }

    /// What is wrong, if the last backup has failed or the next one is overdue.
    pub fn problem(&self, now_ms: u64) -> Option<String> {
        if let Some(error) = &self.error {
            return Some(format!("The last backup failed: {error}"));
        }
        let max_age_s = self.max_age_s;
        let age_s = self.age_s(now_ms).filter(|age_s| max_age_s > 0 && *age_s > max_age_s)?;
        Some(format!(
            "Backup overdue: the last one is {age_s} s old, and its --max-age is {max_age_s} s."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_or_an_old_backup_is_a_problem() {
        let complete = BackupReport { is_complete: true, ..BackupReport::default() };
        assert_eq!(BackupStatus::default().problem(u64::MAX), None);
        let scheduled = BackupReport { max_age_s: Some(60), ..complete };
        let status = BackupStatus::default().after(&scheduled, 1_000);
        assert_eq!(status.problem(61_999), None);
        assert!(status.problem(62_000).unwrap().contains("61 s old"));

        let failure = BackupReport { error: Some(&b"disk\r\nfull"[..]), ..BackupReport::default() };
        let failed = status.after(&failure, 500);
        assert_eq!(failed.problem(2_000).unwrap(), "The last backup failed: disk  full");
        assert_eq!((failed.reported_ms, failed.age_s(9_000)), (1_001, Some(8)));

        let recovered = failed.after(&complete, 100_000);
        assert_eq!((recovered.problem(100_000), recovered.max_age_s), (None, 60));
    }
}
