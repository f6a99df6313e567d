//! The stored forms of a Bloom filter.
//!
//! All begin with four numbers: the items, the number of stages, the flags and the expansion. The
//! fields of each stage follow in this order:
//!
//! | form | fields of a stage |
//! |---|---|
//! | Redis's items | capacity, error rate, hashes, bits per item, bits, exponent, the table, items |
//! | the header chunk of `SCANDUMP` | the table's length, bits, items, error rate, bits per item, hashes, capacity, exponent |
//! | a snapshot's header | those of the header chunk |
//!
//! The header chunk is little-endian. The number of stages, the flags, the expansion and the hashes
//! have 4 bytes there, the exponent 1, and all others 8.

use flotilla_module::{
    Array, HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType,
    ModuleValue, Pieces,
};

use super::{Bloom, HAS_EXACT_SIZES, HAS_WIDE_HASHES, IS_FIXED, Stage};
use crate::chunks::{emit_chunks, field};
use crate::{Planned, TABLES_MAX};

/// The type of Bloom filters. RedisBloom has written this version since 2.2.
pub static BLOOM_TYPE: ModuleType = ModuleType { name: "MBbloom--", version: 4, load, read_header };

impl Bloom {
    /// Plans the filter that the first chunk of `BF.SCANDUMP` describes.
    pub fn plan_loaded(mut chunk: &[u8]) -> Result<Planned<Self>, Invalid> {
        let chunk = &mut chunk;
        let items = u64::from_le_bytes(field(chunk)?);
        let count = u32::from_le_bytes(field(chunk)?);
        let flags = u32::from_le_bytes(field(chunk)?);
        let expansion = u32::from_le_bytes(field(chunk)?);
        let mut filter = Self::without_stages(items, flags, expansion);
        for _ in 0..count {
            filter.stages.push(Stage {
                table: filter.loaded_table(u64::from_le_bytes(field(chunk)?))?,
                bits: u64::from_le_bytes(field(chunk)?),
                items: u64::from_le_bytes(field(chunk)?),
                error_rate: f64::from_le_bytes(field(chunk)?),
                bits_per_item: f64::from_le_bytes(field(chunk)?),
                hashes: u32::from_le_bytes(field(chunk)?),
                capacity: u64::from_le_bytes(field(chunk)?),
                exponent: u8::from_le_bytes(field(chunk)?),
            });
        }
        if chunk.is_empty() { filter.checked().map(Planned) } else { Err(Invalid) }
    }

    fn loaded_table(&self, len: u64) -> Result<Array, Invalid> {
        self.next_table(len).map_err(|_| Invalid)
    }

    /// The filter, if all its operations are safe and take bounded time.
    fn checked(self) -> Result<Self, Invalid> {
        let is_usable = |stage: &Stage| {
            stage.table.len().is_multiple_of(size_of::<u64>())
                && (1..=stage.table.len() as u64 * 8).contains(&stage.used_bits())
                // An item has one hash for each halving of the error rate.
                && (1..=TABLES_MAX).contains(&(stage.hashes as usize))
                && stage.error_rate > 0.0
                && stage.error_rate < 1.0
        };
        let has_known_flags = self.flags & !(HAS_EXACT_SIZES | HAS_WIDE_HASHES | IS_FIXED) == 0;
        let has_stages = !self.stages.is_empty() && self.stages.iter().all(is_usable);
        if has_known_flags && has_stages { Ok(self) } else { Err(Invalid) }
    }

    /// The numbers with which each form begins.
    fn head(&self) -> [u64; 4] {
        [self.items, self.stages.len() as u64, self.flags.into(), self.expansion.into()]
    }
}

impl ModuleValue for Bloom {
    fn module_type(&self) -> &'static ModuleType {
        &BLOOM_TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        for number in self.head() {
            header.number(number);
        }
        for stage in &self.stages {
            header.number(stage.table.len() as u64);
            header.number(stage.bits);
            header.number(stage.items);
            header.double(stage.error_rate);
            header.double(stage.bits_per_item);
            header.number(stage.hashes.into());
            header.number(stage.capacity);
            header.number(stage.exponent.into());
        }
    }

    fn pieces(&self) -> &Pieces {
        &self.pieces
    }

    fn pieces_mut(&mut self) -> &mut Pieces {
        &mut self.pieces
    }

    fn saved_parts(&self) -> usize {
        self.pieces.len()
    }

    fn save(&self, part: usize, _key: &[u8], items: &mut dyn ItemWriter) {
        if part == 0 {
            for number in self.head() {
                items.unsigned(number);
            }
        }
        let stage = &self.stages[self.stages.partition_point(|it| it.table.pieces().end <= part)];
        if part == stage.table.pieces().start {
            items.unsigned(stage.capacity);
            items.double(stage.error_rate);
            items.unsigned(stage.hashes.into());
            items.double(stage.bits_per_item);
            items.unsigned(stage.bits);
            items.unsigned(stage.exponent.into());
        }
        stage.table.save_piece(&self.pieces, part, items);
        if part + 1 == stage.table.pieces().end {
            items.unsigned(stage.items);
        }
    }

    fn emit_commands(&self, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) -> bool {
        emit_chunks(self, b"BF.LOADCHUNK", key, emit);
        true
    }

    /// Omits the bits per item. No operation reads them, and Redis may round them otherwise.
    fn contents_digest(&self) -> u64 {
        let mut filter = self.clone();
        for stage in &mut filter.stages {
            stage.bits_per_item = 0.0;
        }
        (&filter as &dyn ModuleValue).bytes_and_digest().1
    }
}

pub(super) fn header_chunk(filter: &Bloom) -> Vec<u8> {
    let mut chunk = filter.items.to_le_bytes().to_vec();
    for number in [filter.stages.len() as u32, filter.flags, filter.expansion] {
        chunk.extend(number.to_le_bytes());
    }
    for stage in &filter.stages {
        chunk.extend((stage.table.len() as u64).to_le_bytes());
        chunk.extend(stage.bits.to_le_bytes());
        chunk.extend(stage.items.to_le_bytes());
        chunk.extend(stage.error_rate.to_le_bytes());
        chunk.extend(stage.bits_per_item.to_le_bytes());
        chunk.extend(stage.hashes.to_le_bytes());
        chunk.extend(stage.capacity.to_le_bytes());
        chunk.push(stage.exponent);
    }
    chunk
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    let items = header.number()?;
    let count = header.number()?;
    let flags = header.number()?.try_into()?;
    let expansion = header.number()?.try_into()?;
    let mut filter = Bloom::without_stages(items, flags, expansion);
    for _ in 0..count {
        filter.stages.push(Stage {
            table: filter.loaded_table(header.number()?)?,
            bits: header.number()?,
            items: header.number()?,
            error_rate: header.double()?,
            bits_per_item: header.double()?,
            hashes: header.number()?.try_into()?,
            capacity: header.number()?,
            exponent: header.number()?.try_into()?,
        });
    }
    Ok(Box::new(filter.checked()?))
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version != BLOOM_TYPE.version {
        return Err(Invalid);
    }
    let added = items.unsigned()?;
    let count = items.unsigned()?;
    let flags = items.unsigned()?.try_into()?;
    let expansion = items.unsigned()?.try_into()?;
    let mut filter = Bloom::without_stages(added, flags, expansion);
    for _ in 0..count {
        let stage = Stage {
            capacity: items.unsigned()?,
            error_rate: items.double()?,
            hashes: items.unsigned()?.try_into()?,
            bits_per_item: items.double()?,
            bits: items.unsigned()?,
            exponent: items.unsigned()?.try_into()?,
            table: {
                let bytes = items.string()?;
                filter.loaded_table(bytes.len() as u64)?;
                Array::push(&mut filter.pieces, bytes)
            },
            items: items.unsigned()?,
        };
        filter.stages.push(stage);
    }
    Ok(Box::new(filter.checked()?))
}
