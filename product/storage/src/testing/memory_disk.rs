//! An in-memory disk whose crashes lose unsynced data, for tests and the simulator.
//!
//! A file consists of 512-byte sectors. Reads see a write at once. Until a sync, the disk also
//! keeps the old content of each written sector. A crash decides independently for each such sector
//! whether the new content survives, so any subset of a write may be lost, in any order. Until the
//! directory is synced, a crash likewise keeps or loses each new name, rename and removal. A crash
//! may also lose a file's growth along with its sectors.

use std::collections::BTreeMap;

use flotilla_raft::SplitMix64;

use crate::disk::{Disk, DiskError};

const SECTOR: u64 = 512;
/// The unit of memory allocation, in bytes.
const PAGE: u64 = 4_096;

type Sector = [u8; SECTOR as usize];
type Page = [u8; PAGE as usize];

/// Counts of a disk's operations and losses so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Syncs of files, durable writes and creations.
    pub syncs: u64,
    /// Syncs of the directory.
    pub directory_syncs: u64,
    /// Crashes.
    pub crashes: u64,
    /// Sectors that a crash lost.
    pub lost_sectors: u64,
    /// New names, renames and removals that a crash lost.
    pub lost_names: u64,
}

/// The content of one file, like an inode: names refer to the file by its number.
#[derive(Clone, Debug, Default)]
struct File {
    size: u64,
    /// The size that a crash keeps at least.
    durable_size: u64,
    /// The content that reads see. Pages of zeros may be absent.
    pages: Vec<Option<Box<Page>>>,
    /// The durable content of the sectors that were written since the last sync.
    unsynced: BTreeMap<u64, Sector>,
    /// The durable content of the sectors that a failed sync dropped. No later sync writes them.
    dropped: BTreeMap<u64, Sector>,
}

/// A change of the directory, which a crash keeps or loses as a whole.
#[derive(Clone, Debug)]
enum NameChange {
    Link { name: String, file: u64 },
    Rename { from: String, to: String },
    Remove { name: String },
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Link { name, file } => {
                names.insert(name.clone(), *file);
            }
            Self::Rename { from, to } => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
            Self::Remove { name } => {
                names.remove(name);
            }
        }
    }
}

/// A disk in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    files: BTreeMap<u64, File>,
    /// The directory as operations see it: the number of each name's file.
    names: BTreeMap<String, u64>,
    /// The directory on the medium.
    durable_names: BTreeMap<String, u64>,
    /// The changes that lead from `durable_names` to `names`, in order.
    unsynced_names: Vec<NameChange>,
    next_file: u64,
    counters: Counters,
    /// The limit for the sizes of all files together, in bytes.
    capacity: Option<u64>,
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Loses a random part, chosen by `seed`, of everything that was not synced.
    pub fn crash(&mut self, seed: u64) {
        let mut random = SplitMix64::new(seed);
        self.counters.crashes += 1;
        for file in self.files.values_mut() {
            self.counters.lost_sectors += file.crash(&mut random);
        }
        for change in std::mem::take(&mut self.unsynced_names) {
            if random.draw() & 1 == 0 {
                change.apply(&mut self.durable_names);
            } else {
                self.counters.lost_names += 1;
            }
        }
        self.names = self.durable_names.clone();
        self.forget_unnamed();
    }

    /// Writes and syncs only that range, as an `O_DSYNC` write does.
    pub fn write_durable(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let end = offset + data.len() as u64;
        self.check_room(name, end)?;
        self.counters.writes += 1;
        self.counters.syncs += 1;
        self.counters.written_bytes += data.len() as u64;
        if !self.names.contains_key(name) {
            self.new_file(name, File::default());
        }
        let file = self.file_mut(name)?;
        file.write(offset, data, false);
        file.durable_size = file.durable_size.max(end);
        Ok(())
    }

    /// Simulates a failed sync. Reads still see the data written since the last sync, but that data
    /// never reaches the medium.
    pub(crate) fn drop_unsynced(&mut self, name: &str) {
        if let Ok(file) = self.file_mut(name) {
            let unsynced = std::mem::take(&mut file.unsynced);
            for (sector, medium) in unsynced {
                file.dropped.entry(sector).or_insert(medium);
            }
        }
    }

    /// Flips one bit, on the medium too. Returns false if there is no such byte.
    pub fn flip(&mut self, name: &str, offset: u64, bit: u8) -> bool {
        let Ok(file) = self.file_mut(name) else { return false };
        if offset >= file.size {
            return false;
        }
        let sector = offset / SECTOR;
        let byte = (offset % SECTOR) as usize;
        let mask = 1 << (bit % 8);
        file.page_mut(offset / PAGE)[(offset % PAGE) as usize] ^= mask;
        if let Some(medium) = file.unsynced.get_mut(&sector) {
            medium[byte] ^= mask;
        }
        true
    }

    /// Durably truncates a file to `bytes`. Injects a fault; the `Disk` trait has no such
    /// operation. Returns false if there is no such file.
    pub fn cut(&mut self, name: &str, bytes: u64) -> bool {
        let Ok(file) = self.file_mut(name) else { return false };
        file.resize(bytes);
        file.durable_size = bytes;
        true
    }

    /// Limits the total size of all files. Writes and creations beyond the limit fail.
    pub fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity = bytes;
    }

    /// Whether the disk has a capacity limit.
    pub fn is_limited(&self) -> bool {
        self.capacity.is_some()
    }

    /// The free space in bytes; `u64::MAX` without a limit.
    pub fn free_bytes(&self) -> u64 {
        self.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes()))
    }

    /// The disk's counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The sizes of all files together, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.names.values().map(|file| self.files[file].size).sum()
    }

    fn file(&self, name: &str) -> Result<&File, DiskError> {
        let file = self.names.get(name).ok_or_else(|| no_such(name))?;
        Ok(&self.files[file])
    }

    fn file_mut(&mut self, name: &str) -> Result<&mut File, DiskError> {
        let file = self.names.get(name).ok_or_else(|| no_such(name))?;
        Ok(self.files.get_mut(file).expect("a name leads to a file"))
    }

    /// Fails if growing the file to `size` would exceed the capacity. Overwriting needs no room.
    fn check_room(&self, name: &str, size: u64) -> Result<(), DiskError> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let old = self.file(name).map_or(0, |file| file.size);
        let used = self.used_bytes() - old + size.max(old);
        if size > old && used > capacity {
            return Err(DiskError::NoRoom(format!("{name}: no space left on the disk")));
        }
        Ok(())
    }

    fn new_file(&mut self, name: &str, file: File) {
        self.next_file += 1;
        self.files.insert(self.next_file, file);
        let change = NameChange::Link { name: name.to_string(), file: self.next_file };
        self.change_names(change);
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    /// Drops the files that have no name now and can have none after a crash.
    fn forget_unnamed(&mut self) {
        let links = self.unsynced_names.iter().filter_map(|change| match change {
            NameChange::Link { file, .. } => Some(file),
            _ => None,
        });
        let named = self.names.values().chain(self.durable_names.values()).chain(links);
        let named: std::collections::BTreeSet<u64> = named.copied().collect();
        self.files.retain(|file, _| named.contains(file));
    }
}

fn no_such(name: &str) -> DiskError {
    DiskError::Failed(format!("{name}: no such file"))
}

impl Disk for MemoryDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(self.names.keys().cloned().collect())
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        self.file(name).map(|file| file.size)
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        let file = self.file(name)?;
        if offset.checked_add(len as u64).is_none_or(|end| end > file.size) {
            return Err(DiskError::Failed(format!("{name}: a read at {offset} passes the end")));
        }
        Ok(file.read(offset, len))
    }

    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.check_room(name, bytes)?;
        self.counters.syncs += 1;
        let file = File { size: bytes, durable_size: bytes, ..File::default() };
        self.next_file += 1;
        self.files.insert(self.next_file, file);
        // Other names stay unsynced, although most file systems would make them durable too.
        self.names.insert(name.to_string(), self.next_file);
        self.durable_names.insert(name.to_string(), self.next_file);
        self.forget_unnamed();
        Ok(())
    }

    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.check_room(name, offset + data.len() as u64)?;
        self.counters.writes += 1;
        self.counters.written_bytes += data.len() as u64;
        if !self.names.contains_key(name) {
            self.new_file(name, File::default());
        }
        self.file_mut(name)?.write(offset, data, true);
        Ok(())
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.counters.syncs += 1;
        let file = self.file_mut(name)?;
        file.unsynced.clear();
        file.durable_size = file.size;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.file(from)?;
        self.change_names(NameChange::Rename { from: from.to_string(), to: to.to_string() });
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.file(name)?;
        self.change_names(NameChange::Remove { name: name.to_string() });
        Ok(())
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.counters.directory_syncs += 1;
        for change in std::mem::take(&mut self.unsynced_names) {
            change.apply(&mut self.durable_names);
        }
        self.forget_unnamed();
        Ok(())
    }
}

impl File {
    fn page_mut(&mut self, number: u64) -> &mut Page {
        self.place_mut(number).get_or_insert_with(|| Box::new([0; PAGE as usize]))
    }

    fn place_mut(&mut self, number: u64) -> &mut Option<Box<Page>> {
        let place = usize::try_from(number).expect("a file in memory is small");
        if self.pages.len() <= place {
            self.pages.resize(place + 1, None);
        }
        &mut self.pages[place]
    }

    /// Copies bytes into one page at offset `within`. Skips zero-filling for a new page that is
    /// written in full.
    fn put(&mut self, number: u64, within: usize, source: &[u8]) {
        let place = self.place_mut(number);
        if place.is_none()
            && source.len() == PAGE as usize
            && let Ok(page) = Box::<[u8]>::from(source).try_into()
        {
            *place = Some(page);
            return;
        }
        let page = place.get_or_insert_with(|| Box::new([0; PAGE as usize]));
        page[within..within + source.len()].copy_from_slice(source);
    }

    fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(len);
        let end = offset + len as u64;
        for number in offset / PAGE..end.div_ceil(PAGE) {
            let start = number * PAGE;
            let from = start.max(offset);
            let to = (start + PAGE).min(end);
            match self.pages.get(number as usize) {
                Some(Some(page)) => {
                    out.extend_from_slice(&page[(from - start) as usize..(to - start) as usize]);
                }
                _ => out.resize((to - offset) as usize, 0),
            }
        }
        out
    }

    fn sector(&self, sector: u64) -> Sector {
        let mut bytes = [0; SECTOR as usize];
        if let Some(Some(page)) = self.pages.get((sector * SECTOR / PAGE) as usize) {
            let start = (sector * SECTOR % PAGE) as usize;
            bytes.copy_from_slice(&page[start..start + SECTOR as usize]);
        }
        bytes
    }

    fn set_sector(&mut self, sector: u64, bytes: &Sector) {
        let start = (sector * SECTOR % PAGE) as usize;
        let page = self.page_mut(sector * SECTOR / PAGE);
        page[start..start + SECTOR as usize].copy_from_slice(bytes);
    }

    /// Writes `data`. If `may_be_lost`, saves the old sectors for a crash to restore. Otherwise the
    /// written sectors are durable.
    fn write(&mut self, offset: u64, data: &[u8], may_be_lost: bool) {
        let end = offset + data.len() as u64;
        if may_be_lost || !self.unsynced.is_empty() || !self.dropped.is_empty() {
            for sector in offset / SECTOR..end.div_ceil(SECTOR) {
                let dropped = self.dropped.remove(&sector);
                if may_be_lost {
                    let medium = dropped.unwrap_or_else(|| self.sector(sector));
                    // After several writes, the medium still has the content from before the first.
                    self.unsynced.entry(sector).or_insert(medium);
                } else {
                    self.unsynced.remove(&sector);
                }
            }
        }
        for number in offset / PAGE..end.div_ceil(PAGE) {
            let start = number * PAGE;
            let from = start.max(offset);
            let to = (start + PAGE).min(end);
            let source = &data[(from - offset) as usize..(to - offset) as usize];
            self.put(number, (from - start) as usize, source);
        }
        self.size = self.size.max(end);
    }

    fn resize(&mut self, bytes: u64) {
        self.size = bytes;
        self.pages.truncate(bytes.div_ceil(PAGE) as usize);
        self.unsynced.split_off(&bytes.div_ceil(SECTOR));
        let within = (bytes % PAGE) as usize;
        if within > 0
            && let Some(Some(page)) = self.pages.get_mut((bytes / PAGE) as usize)
        {
            page[within..].fill(0);
        }
    }

    /// Keeps a random part of the unsynced data. Returns the number of lost sectors.
    fn crash(&mut self, random: &mut SplitMix64) -> u64 {
        let mut lost = self.dropped.len() as u64;
        for (sector, medium) in std::mem::take(&mut self.dropped) {
            self.set_sector(sector, &medium);
        }
        // The loss rate varies between crashes: 0 to 4 quarters of the sectors.
        let chance = random.draw() % 5;
        for (sector, medium) in std::mem::take(&mut self.unsynced) {
            if random.draw() % 4 >= chance {
                continue;
            }
            lost += 1;
            self.set_sector(sector, &medium);
        }
        if self.size > self.durable_size {
            let grown = self.size - self.durable_size;
            self.resize(self.durable_size + random.draw() % (grown + 1));
        }
        self.durable_size = self.size;
        lost
    }
}
