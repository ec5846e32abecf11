//! The id of the append-only log's history, which lasts until the log may have lost a change.
//!
//! A cluster trusts a restarted node to have all that it acknowledged only if the id is the same.
//! Recovery removes the file before it removes the signs of a loss, so a further restart cannot hide that.

use std::io;

use velodrome_engine::aof::FileHeader;

use crate::disk::{Disk, HISTORY};

/// The stored id. If there is none, the random `new_id` becomes it.
pub fn history_id(disk: &impl Disk, new_id: u64) -> io::Result<u64> {
    if let Some(id) = read(disk)? {
        return Ok(id);
    }
    let file = disk.create(HISTORY)?;
    // A file header has a checksum.
    disk.write(&file, 0, &FileHeader { run_id: new_id, first_frame: 1 }.encode())?;
    disk.sync(&file)?;
    disk.sync_dir().map(|()| new_id)
}

fn read(disk: &impl Disk) -> io::Result<Option<u64>> {
    if !exists(disk)? {
        return Ok(None);
    }
    let (file, mut bytes) = (disk.open(HISTORY)?, [0; FileHeader::LEN]);
    if disk.len(&file)? != bytes.len() as u64 {
        return Ok(None);
    }
    disk.read(&file, 0, &mut bytes)?;
    Ok(FileHeader::decode(&bytes).map(|header| header.run_id))
}

/// Ends the history, if the directory has one.
pub(crate) fn end(disk: &impl Disk) -> io::Result<()> {
    if !exists(disk)? {
        return Ok(());
    }
    disk.remove(HISTORY)?;
    disk.sync_dir()
}

fn exists(disk: &impl Disk) -> io::Result<bool> {
    Ok(disk.names()?.iter().any(|name| name == HISTORY))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{AOF, CURRENT, DataDir, file_name};
    use crate::recovery::{clean, recover};
    use crate::writer::Writer;

    /// Whether the history goes on after a crash, this change to the directory, and two starts.
    fn survives(write_through: bool, change: impl Fn(&DataDir, &str)) -> bool {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = DataDir::open(directory.path()).expect("it is unlocked");
        assert_eq!(history_id(&disk, 1).unwrap(), 1);
        let mut writer = Writer::new(disk.clone(), 7, 1, 16 << 10);
        (0..3).for_each(|_| writer.append(&[1_u8; 1000][..], write_through).unwrap());
        change(&disk, &file_name(1, AOF));
        for _ in 0..2 {
            clean(&disk, &recover(&disk, &mut |_, _| Ok(())).unwrap()).unwrap();
        }
        history_id(&disk, 2).unwrap() == 1
    }

    #[test]
    fn the_history_ends_when_the_log_is_deleted_or_truncated() {
        for write_through in [false, true] {
            assert!(survives(write_through, |_, _| {}));
            assert!(survives(write_through, |disk, _| disk.remove(CURRENT).unwrap()));
            assert!(!survives(write_through, |disk, log| disk.remove(log).unwrap()));
            assert!(!survives(write_through, |disk, log| {
                [log, CURRENT].into_iter().for_each(|name| disk.remove(name).unwrap());
            }));
            for len in [0, FileHeader::LEN as u64, 500, 2900] {
                let truncate = |disk: &DataDir, log: &str| {
                    disk.truncate(&disk.open(log).unwrap(), len).unwrap()
                };
                assert!(!survives(write_through, truncate), "at {len} bytes");
            }
        }
    }

    #[test]
    fn the_history_outlasts_a_write_that_a_power_cut_has_torn() {
        assert!(survives(true, |disk, log| {
            disk.write(&disk.open(log).unwrap(), 2900, &[0; 1000]).unwrap();
        }));
    }
}
