//! HyperLogLog sketches in Redis's string format, so that GET, SET, DUMP and RESTORE move them
//! between servers.
//!
//! ```text
//! 0   "HYLL"
//! 4   u8   encoding: 0 dense, 1 sparse; then three unused bytes
//! 8   u64  cached cardinality, little-endian; the highest bit marks it as stale
//! 16  16,384 registers, see `dense` and `sparse`
//! ```
//!
//! A client can store any bytes with SET, so nothing here trusts its input.
//!
//! Replicas that merge concurrent writes must end with equal bytes. They keep sketches in a
//! *canonical* form, which depends on the registers alone: not on the order of updates, nor on a
//! node's configuration.

#[cfg(target_arch = "x86_64")]
mod avx2;
mod cache;
mod dense;
mod estimate;
mod hash;
mod sparse;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use crate::simd;
pub(crate) use cache::EstimateCache;
pub use hash::update_for;

/// Bits of an element's hash that select its register.
const INDEX_BITS: u32 = 14;
/// Number of registers in a sketch.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest value that a register can hold.
const RANK_MAX: u8 = 63;

pub(crate) const MAGIC: &[u8] = b"HYLL";
const HEADER_LEN: usize = 16;
const ENCODING_AT: usize = 4;
const STALE: u8 = 0x80;

/// A canonical sketch with more non-zero registers is dense. This many take about 3,000 bytes when
/// sparse. Unlike the byte length, the count never shrinks as registers rise. Replicas must agree
/// on it, so it is part of the format.
const CANONICAL_SPARSE_MAX: usize = 1_600;

/// With more updates than this, decoding all registers is cheaper than searching a sparse sketch
/// for each.
const SEARCHES_MAX: usize = 32;

/// Why a string cannot be used as a sketch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invalid {
    /// The header or the length is wrong.
    NotASketch,
    /// The runs of a sparse sketch do not add up to [`REGISTERS`].
    Corrupt,
}

/// How the registers are laid out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// Six bits for each register.
    Dense = 0,
    /// Run-length encoded.
    Sparse = 1,
}

impl Encoding {
    fn header(self) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[..MAGIC.len()].copy_from_slice(MAGIC);
        header[ENCODING_AT] = self as u8;
        header[HEADER_LEN - 1] = STALE;
        header
    }
}

/// A request to raise one register to at least `rank`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Update {
    /// Below [`REGISTERS`].
    pub(crate) index: u16,
    /// From 1 to [`RANK_MAX`].
    pub(crate) rank: u8,
}

impl Update {
    pub(crate) fn new(index: u16, rank: u8) -> Option<Update> {
        let is_valid = usize::from(index) < REGISTERS && (1..=RANK_MAX).contains(&rank);
        is_valid.then_some(Update { index, rank })
    }

    fn to_bytes(self) -> [u8; 3] {
        let [low, high] = self.index.to_le_bytes();
        [low, high, self.rank]
    }

    fn from_bytes(&[low, high, rank]: &[u8; 3]) -> Option<Update> {
        Update::new(u16::from_le_bytes([low, high]), rank)
    }
}

/// Updates as the log stores them: a little-endian `u16` index and a rank for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Updates<'a>(pub(crate) &'a [[u8; 3]]);

impl<'a> Updates<'a> {
    /// Returns None if an update is truncated or out of range.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Updates<'a>> {
        let (updates, []) = bytes.as_chunks() else { return None };
        updates.iter().all(|it| Update::from_bytes(it).is_some()).then_some(Updates(updates))
    }

    /// Iterates over the updates.
    pub fn iter(self) -> impl Iterator<Item = Update> + 'a {
        self.0.iter().filter_map(Update::from_bytes)
    }
}

/// A string with a valid header. The runs of a sparse sketch are checked as they are read.
#[derive(Clone, Copy, Debug)]
pub struct Sketch<'a> {
    header: &'a [u8; HEADER_LEN],
    body: &'a [u8],
    encoding: Encoding,
}

impl<'a> Sketch<'a> {
    /// Checks the header in constant time.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Sketch<'a>, Invalid> {
        let (header, body) = bytes.split_first_chunk().ok_or(Invalid::NotASketch)?;
        let encoding = match (header.starts_with(MAGIC), header[ENCODING_AT]) {
            (true, 0) if body.len() == dense::LEN => Encoding::Dense,
            (true, 1) => Encoding::Sparse,
            _ => return Err(Invalid::NotASketch),
        };
        Ok(Sketch { header, body, encoding })
    }

    /// Accepts exactly the strings that [`Registers::encode_canonical`] produces.
    #[must_use]
    pub fn parse_canonical(bytes: &'a [u8]) -> Option<Sketch<'a>> {
        let sketch = Sketch::parse(bytes).ok().filter(|it| *it.header == it.encoding.header())?;
        let is_canonical = match sketch.encoding {
            Encoding::Dense => {
                dense::has_more_set_than(sketch.body, CANONICAL_SPARSE_MAX)
                    || sketch.registers().is_ok_and(|registers| !registers.fit_sparse())
            }
            Encoding::Sparse => sparse::is_canonical(sketch.body, CANONICAL_SPARSE_MAX),
        };
        is_canonical.then_some(sketch)
    }

    /// The layout of its registers.
    #[must_use]
    pub fn encoding(self) -> Encoding {
        self.encoding
    }

    /// Decodes all registers.
    pub fn registers(self) -> Result<Registers, Invalid> {
        let mut registers = Registers::default();
        registers.merge(self)?;
        Ok(registers)
    }

    /// Estimates the cardinality, or returns the cached one if the header has it.
    pub fn count(self) -> Result<u64, Invalid> {
        if let Some(cached) = self.header.last_chunk::<8>().filter(|it| it[7] & STALE == 0) {
            return Ok(u64::from_le_bytes(*cached));
        }
        let histogram = match self.encoding {
            Encoding::Dense => simd::histogram(&*self.registers()?.0),
            Encoding::Sparse => sparse::histogram(self.body)?,
        };
        Ok(estimate::cardinality(&histogram))
    }

    #[inline]
    pub(crate) fn rank(self, index: u16) -> Result<u8, Invalid> {
        match self.encoding {
            Encoding::Dense => Ok(dense::get(self.body, index.into())),
            Encoding::Sparse => sparse::get(self.body, index.into()),
        }
    }

    /// Returns the updates that would change the sketch, one for each register, as the content of
    /// [`Updates`].
    #[inline]
    pub(crate) fn effective(
        self,
        updates: impl Iterator<Item = Update>,
    ) -> Result<Vec<[u8; 3]>, Invalid> {
        let (mut effective, mut decoded) = (Vec::new(), None);
        for (nth, update) in updates.enumerate() {
            if nth == SEARCHES_MAX && self.encoding == Encoding::Sparse {
                decoded = Some(self.registers()?);
            }
            let rank = match &decoded {
                Some(Registers(ranks)) => ranks[usize::from(update.index)],
                None => self.rank(update.index)?,
            };
            if update.rank > rank {
                effective.push(update.to_bytes());
            }
        }
        // The updates of a merge are in this order already.
        effective.sort_unstable_by_key(|&[low, high, rank]| (high, low, Reverse(rank)));
        effective.dedup_by_key(|&mut [low, high, _]| [low, high]);
        Ok(effective)
    }

    /// Returns a copy with the updates applied. It is dense if `encoding` says so or a rank
    /// requires it.
    pub(crate) fn raised(
        self,
        updates: Updates<'_>,
        encoding: Encoding,
    ) -> Result<Vec<u8>, Invalid> {
        let stays_sparse = (self.encoding, encoding) == (Encoding::Sparse, Encoding::Sparse)
            && updates.iter().all(|update| update.rank <= sparse::RANK_MAX);
        if !stays_sparse || updates.0.len() > SEARCHES_MAX {
            let mut registers = self.registers()?;
            registers.extend(updates.iter());
            return Ok(registers.encode(encoding));
        }
        let mut bytes = Vec::with_capacity(HEADER_LEN + self.body.len() + 3 * updates.0.len());
        bytes.extend_from_slice(&Encoding::Sparse.header());
        bytes.extend_from_slice(self.body);
        updates.iter().try_for_each(|update| sparse::raise(&mut bytes, update))?;
        Ok(bytes)
    }
}

/// Applies updates in place to a string that parses as a dense sketch.
pub(crate) fn raise_dense(bytes: &mut [u8], updates: Updates<'_>) {
    bytes[HEADER_LEN - 1] |= STALE;
    updates.iter().for_each(|update| dense::raise(&mut bytes[HEADER_LEN..], update));
}

/// The canonical sketch of no elements.
pub(crate) const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";

/// Decoded registers, one byte each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// Raises each register to the sketch's, which yields the sketch of the union.
    pub fn merge(&mut self, sketch: Sketch<'_>) -> Result<(), Invalid> {
        if sketch.encoding == Encoding::Sparse {
            return sparse::merge_into(sketch.body, &mut self.0);
        }
        simd::merge_packed(&mut *self.0, sketch.body);
        Ok(())
    }

    /// Estimates the cardinality.
    #[must_use]
    pub fn count(&self) -> u64 {
        estimate::cardinality(&simd::histogram(&*self.0))
    }

    /// The non-zero registers, in ascending order.
    pub fn updates(&self) -> impl Iterator<Item = Update> {
        (0..).zip(self.0.iter()).filter_map(|(index, &rank)| Update::new(index, rank))
    }

    /// The registers that are higher than those of `other`, in ascending order.
    pub(crate) fn updates_above(&self, other: &Registers) -> Vec<Update> {
        let mut higher = self.clone();
        simd::combine(&mut *higher.0, &*other.0, |own, other| if own > other { own } else { 0 });
        let mut updates = Vec::new();
        for (first, group) in (0..).step_by(16).zip(higher.0.as_chunks().0) {
            if u128::from_ne_bytes(*group) != 0 {
                updates
                    .extend((first..).zip(group).filter_map(|(at, &rank)| Update::new(at, rank)));
            }
        }
        updates
    }

    /// Encodes a sketch. It is dense regardless of `encoding` if a rank is too large for the sparse
    /// form.
    #[must_use]
    pub fn encode(&self, encoding: Encoding) -> Vec<u8> {
        let encoding = if self.fit_sparse() { encoding } else { Encoding::Dense };
        let mut bytes = encoding.header().to_vec();
        match encoding {
            Encoding::Dense => dense::encode(&self.0, &mut bytes),
            Encoding::Sparse => sparse::encode(&self.0, &mut bytes),
        }
        bytes
    }

    /// Encodes the one form that all replicas agree on.
    #[must_use]
    pub fn encode_canonical(&self) -> Vec<u8> {
        let is_small = self.updates().nth(CANONICAL_SPARSE_MAX).is_none();
        self.encode(if is_small { Encoding::Sparse } else { Encoding::Dense })
    }

    pub(crate) fn clear(&mut self, index: u16) {
        self.0[usize::from(index)] = 0;
    }

    fn fit_sparse(&self) -> bool {
        self.0.iter().copied().fold(0, u8::max) <= sparse::RANK_MAX
    }
}

impl Extend<Update> for Registers {
    fn extend<I: IntoIterator<Item = Update>>(&mut self, updates: I) {
        for Update { index, rank } in updates {
            let register = &mut self.0[usize::from(index)];
            *register = rank.max(*register);
        }
    }
}
