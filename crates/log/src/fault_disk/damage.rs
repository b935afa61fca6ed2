//! Damage to stored files. It is durable at once, and counts as no operation of the disk.

use super::file::Inode;
use super::{FaultDisk, State};

impl FaultDisk {
    /// Flips one bit of a file.
    ///
    /// # Panics
    /// If there is no such file or byte.
    pub fn flip_bit(&self, name: &str, byte: u64, bit: u8) {
        self.lock().inode_mut(name).flip_bit(byte as usize, bit);
    }

    /// Makes reads of the sector that holds `byte` fail with EIO, until it is written again.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn fail_reads(&self, name: &str, byte: u64) {
        self.lock().inode_mut(name).fail_reads(byte as usize);
    }

    /// Replaces a file's contents, such as with a prefix or an older copy. Open handles see that.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn overwrite(&self, name: &str, bytes: &[u8]) {
        let mut inode = Inode::default();
        inode.write(bytes, 0);
        inode.sync();
        *self.lock().inode_mut(name) = inode;
    }

    /// Deletes a file. Open handles keep working.
    pub fn delete(&self, name: &str) {
        let state = &mut *self.lock();
        state.names.remove(name);
        state.sync_names();
    }

    /// Flips a bit in the next write to a file whose name starts with `prefix`. That write
    /// succeeds.
    pub fn corrupt_next_write(&self, prefix: &str) {
        self.lock().corrupted_prefix = Some(prefix.to_owned());
    }

    /// Withdraws [`FaultDisk::corrupt_next_write`]. Returns whether it was still waiting.
    pub fn cancel_corruption(&self) -> bool {
        self.lock().corrupted_prefix.take().is_some()
    }
}

impl State {
    fn inode_mut(&mut self, name: &str) -> &mut Inode {
        let inode = self.find(name).expect("only an existing file is damaged");
        &mut self.inodes[inode]
    }

    /// Stores a write, and corrupts it if that was requested.
    pub(super) fn store(&mut self, inode: usize, bytes: &[u8], offset: usize) {
        self.inodes[inode].write(bytes, offset);
        let is_target = |prefix: &mut String| {
            self.names.iter().any(|(name, it)| *it == inode && name.starts_with(prefix.as_str()))
        };
        if !bytes.is_empty() && self.corrupted_prefix.take_if(is_target).is_some() {
            let middle = bytes.len() / 2;
            self.inodes[inode].write(&[bytes[middle] ^ 1], offset + middle);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Disk as _, DiskFile as _, FaultDisk};

    #[test]
    fn a_bad_sector_fails_reads_until_it_is_written() {
        let disk = FaultDisk::new();
        let file = disk.create("file").expect("it is new");
        disk.overwrite("file", &[1; 1_500]);
        disk.fail_reads("file", 600);
        disk.crash(1);
        let is_readable = |offset| file.read_at(&mut [0; 512], offset).is_ok();
        assert_eq!([0, 1, 1_023, 1_024].map(is_readable), [true, false, false, true]);
        file.write_at(&[2; 512], 512).expect("the disk works");
        assert!(is_readable(512));
    }

    #[test]
    fn only_one_write_to_the_chosen_file_is_corrupted() {
        let disk = FaultDisk::new();
        disk.corrupt_next_write("snap");
        for (name, stored) in [("wal", b"aaa"), ("snap-1", b"a`a"), ("snap-2", b"aaa")] {
            disk.create(name).and_then(|it| it.write_at(b"aaa", 0)).expect("the disk works");
            assert_eq!(disk.contents(name), Some(stored.to_vec()));
        }
    }
}
