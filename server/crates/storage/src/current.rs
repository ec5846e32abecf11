//! The marker of the append-only log's current file.
//!
//! After a crash, a snapshot without a later file looks the same whether nothing was written since or the
//! file was deleted. The marker tells them apart. It is written with the first frame of each file and the
//! first after each snapshot. It is never synced, and ignored if it is torn.

use std::io;

use velodrome_engine::aof::FileHeader;

use crate::disk::{CURRENT, Disk};

/// A frame that was written, and its file. It is stored as two file headers, for their checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentFile {
    /// The first frame of the file, which is its name.
    pub(crate) first_frame: u64,
    pub(crate) written_frame: u64,
}

impl CurrentFile {
    pub(crate) fn write(self, disk: &impl Disk) -> io::Result<()> {
        let encode = |first_frame| FileHeader { run_id: 0, first_frame }.encode();
        let bytes = [encode(self.first_frame), encode(self.written_frame)];
        disk.write(&disk.create(CURRENT)?, 0, bytes.as_flattened())
    }

    /// Reads the marker, if it is among the `names` and intact.
    pub(crate) fn read(disk: &impl Disk, names: &[String]) -> io::Result<Option<Self>> {
        if !names.iter().any(|name| name == CURRENT) {
            return Ok(None);
        }
        let file = disk.open(CURRENT)?;
        let mut bytes = [[0; FileHeader::LEN]; 2];
        if disk.len(&file)? != size_of_val(&bytes) as u64 {
            return Ok(None);
        }
        disk.read(&file, 0, bytes.as_flattened_mut())?;
        let [first, written] = bytes.map(|it| FileHeader::decode(&it).map(|it| it.first_frame));
        let frames = first.zip(written);
        Ok(frames.map(|(first_frame, written_frame)| Self { first_frame, written_frame }))
    }
}
