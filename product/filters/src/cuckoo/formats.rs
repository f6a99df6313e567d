//! The stored forms of a cuckoo filter.
//!
//! | form | fields |
//! |---|---|
//! | Redis's items | tables, buckets, items, deletions, bucket size, iterations, expansion; then for each table its buckets and its bytes |
//! | the header chunk of `SCANDUMP` | items, buckets, deletions and tables in 8 bytes each; bucket size, iterations and expansion in 2 bytes each; little-endian |
//! | a snapshot's header | the first seven of Redis's items |

use flotilla_module::{
    Array, HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType,
    ModuleValue, Pieces,
};

use super::{Cuckoo, CuckooOptions};
use crate::Planned;
use crate::chunks::{emit_chunks, field};

/// The type of cuckoo filters. RedisBloom has written this version since 2.2.
pub static CUCKOO_TYPE: ModuleType =
    ModuleType { name: "MBbloomCF", version: 4, load, read_header };

/// The numbers with which Redis's items begin.
type Head = [u64; 7];

impl Cuckoo {
    /// The length of the first chunk of `CF.SCANDUMP`.
    pub const HEADER_CHUNK_BYTES: usize = 38;

    /// Plans the filter that the first chunk of `CF.SCANDUMP` describes.
    pub fn plan_loaded(chunk: &[u8; Self::HEADER_CHUNK_BYTES]) -> Result<Planned<Self>, Invalid> {
        let chunk = &mut chunk.as_slice();
        let items = u64::from_le_bytes(field(chunk)?);
        let buckets = u64::from_le_bytes(field(chunk)?);
        let deletions = u64::from_le_bytes(field(chunk)?);
        let tables = u64::from_le_bytes(field(chunk)?);
        let bucket_size = u16::from_le_bytes(field(chunk)?).into();
        let iterations = u16::from_le_bytes(field(chunk)?).into();
        let expansion = u16::from_le_bytes(field(chunk)?).into();
        let head = [tables, buckets, items, deletions, bucket_size, iterations, expansion];
        Self::of_head(head).map(Planned)
    }

    /// The filter with this head, without its pieces.
    fn of_head(head: Head) -> Result<Self, Invalid> {
        let [tables, buckets, items, deletions, bucket_size, iterations, expansion] = head;
        let has_powers =
            buckets.is_power_of_two() && (expansion == 0 || expansion.is_power_of_two());
        if tables == 0 || !has_powers {
            return Err(Invalid);
        }
        let options = CuckooOptions {
            bucket_size: bucket_size.try_into()?,
            max_iterations: iterations.try_into()?,
            expansion: expansion.try_into()?,
        };
        let mut filter = Self { items, deletions, ..Self::without_tables(options, buckets) };
        for _ in 0..tables {
            filter.tables.push(filter.plan_next_table().map_err(|_| Invalid)?);
        }
        Ok(filter)
    }

    fn head(&self) -> Head {
        [
            self.tables.len() as u64,
            self.buckets,
            self.items,
            self.deletions,
            self.options.bucket_size.into(),
            self.options.max_iterations.into(),
            self.options.expansion.into(),
        ]
    }
}

impl ModuleValue for Cuckoo {
    fn module_type(&self) -> &'static ModuleType {
        &CUCKOO_TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        for number in self.head() {
            header.number(number);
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
        let table = &self.tables[self.tables.partition_point(|it| it.slots.pieces().end <= part)];
        if part == table.slots.pieces().start {
            items.unsigned(table.buckets);
        }
        table.slots.save_piece(&self.pieces, part, items);
    }

    fn emit_commands(&self, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) -> bool {
        emit_chunks(self, b"CF.LOADCHUNK", key, emit);
        true
    }
}

pub(super) fn header_chunk(filter: &Cuckoo) -> Vec<u8> {
    let [tables, buckets, items, deletions, options @ ..] = filter.head();
    let counts = [items, buckets, deletions, tables].into_iter().flat_map(u64::to_le_bytes);
    counts.chain(options.into_iter().flat_map(|it| (it as u16).to_le_bytes())).collect()
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    Ok(Box::new(Cuckoo::of_head(read_head(&mut || header.number())?)?))
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version != CUCKOO_TYPE.version {
        return Err(Invalid);
    }
    let mut filter = Cuckoo::of_head(read_head(&mut || items.unsigned())?)?;
    for table in &filter.tables {
        let buckets = items.unsigned()?;
        let bytes = items.string()?;
        if buckets != table.buckets || bytes.len() != table.slots.len() {
            return Err(Invalid);
        }
        Array::push(&mut filter.pieces, bytes);
    }
    Ok(Box::new(filter))
}

fn read_head(next: &mut dyn FnMut() -> Result<u64, Invalid>) -> Result<Head, Invalid> {
    let mut head = Head::default();
    for number in &mut head {
        *number = next()?;
    }
    Ok(head)
}
