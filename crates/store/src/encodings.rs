//! Redis's limits for compact encodings. They affect the reply of OBJECT ENCODING, not the layout
//! in memory.
//!
//! Trefoil has its own memory layout. Clients and test suites still query the encoding, so each
//! entry records whether its collection would have outgrown the compact encoding in Redis.

use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::Relaxed};

/// The size limits of one compact encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compact {
    /// The maximum number of elements.
    pub len_max: u64,
    /// The maximum length of an element, in bytes.
    pub element_len_max: usize,
}

/// The currently configured limits.
#[derive(Debug)]
pub struct Encodings {
    hash: Limits,
    set: Limits,
    sorted_set: Limits,
    intset_len_max: AtomicU32,
    list: AtomicI64,
    stream_trim_batch: AtomicU32,
    stream_idmp_seconds: AtomicU32,
    sparse_len_max: AtomicU32,
}

#[derive(Debug)]
struct Limits {
    len_max: AtomicU32,
    element_len_max: AtomicU32,
}

impl Clone for Limits {
    fn clone(&self) -> Limits {
        Limits::new(self.len_max.load(Relaxed), self.element_len_max.load(Relaxed))
    }
}

impl Limits {
    const fn new(len_max: u32, element_len_max: u32) -> Limits {
        Limits {
            len_max: AtomicU32::new(len_max),
            element_len_max: AtomicU32::new(element_len_max),
        }
    }

    fn set(&self, limits: Compact) {
        let within = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        self.len_max.store(within(limits.len_max), Relaxed);
        self.element_len_max.store(within(limits.element_len_max as u64), Relaxed);
    }

    fn get(&self) -> Compact {
        Compact {
            len_max: u64::from(self.len_max.load(Relaxed)),
            element_len_max: self.element_len_max.load(Relaxed) as usize,
        }
    }
}

impl Clone for Encodings {
    fn clone(&self) -> Encodings {
        Encodings {
            hash: self.hash.clone(),
            set: self.set.clone(),
            sorted_set: self.sorted_set.clone(),
            intset_len_max: self.intset_len_max.load(Relaxed).into(),
            list: self.list.load(Relaxed).into(),
            stream_trim_batch: self.stream_trim_batch.load(Relaxed).into(),
            stream_idmp_seconds: self.stream_idmp_seconds.load(Relaxed).into(),
            sparse_len_max: self.sparse_len_max.load(Relaxed).into(),
        }
    }
}

impl Default for Encodings {
    fn default() -> Encodings {
        Encodings {
            hash: Limits::new(512, 64),
            set: Limits::new(128, 64),
            sorted_set: Limits::new(128, 64),
            intset_len_max: AtomicU32::new(512),
            list: AtomicI64::new(-2),
            stream_trim_batch: AtomicU32::new(100),
            stream_idmp_seconds: AtomicU32::new(100),
            sparse_len_max: AtomicU32::new(3_000),
        }
    }
}

impl Encodings {
    /// Sets the limits for hashes. Existing values keep their reported encoding.
    pub fn set_hash(&self, limits: Compact) {
        self.hash.set(limits);
    }

    /// Sets the limits for sets, and the maximum number of members of an intset.
    pub fn set_set(&self, limits: Compact, intset_len_max: u64) {
        self.set.set(limits);
        self.intset_len_max.store(u32::try_from(intset_len_max).unwrap_or(u32::MAX), Relaxed);
    }

    /// Sets the limits for sorted sets.
    pub fn set_sorted_set(&self, limits: Compact) {
        self.sorted_set.set(limits);
    }

    /// Applies `list-max-listpack-size`: either a number of values, or -1 to -5 to select one of
    /// five sizes in bytes.
    pub fn set_list(&self, limit: i64) {
        self.list.store(limit, Relaxed);
    }

    /// The maximum number of values and the maximum bytes of a compact list.
    #[must_use]
    pub fn list(&self) -> (u64, usize) {
        const SIZES: [usize; 5] = [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
        match self.list.load(Relaxed) {
            limit @ 0.. => (limit.unsigned_abs().max(1), SIZES[1]),
            limit => (u64::MAX, SIZES[limit.unsigned_abs().min(5) as usize - 1]),
        }
    }

    /// Applies `hll-sparse-max-bytes`. Unlike the other limits, it affects how values are stored.
    pub fn set_sparse_len_max(&self, bytes: u64) {
        self.sparse_len_max.store(u32::try_from(bytes).unwrap_or(u32::MAX), Relaxed);
    }

    /// A HyperLogLog that grows beyond this many bytes becomes dense.
    pub(crate) fn sparse_len_max(&self) -> usize {
        self.sparse_len_max.load(Relaxed) as usize
    }

    /// Applies `stream-node-max-entries`. Zero, which is no limit in Redis, selects the default of
    /// 100.
    pub fn set_stream_trim_batch(&self, entries: u64) {
        let entries = if entries == 0 { 100 } else { entries.min(10_000) as u32 };
        self.stream_trim_batch.store(entries, Relaxed);
    }

    /// Approximate trimming removes multiples of this many entries: 1 to 10,000.
    #[must_use]
    pub fn stream_trim_batch(&self) -> u64 {
        self.stream_trim_batch.load(Relaxed).into()
    }

    /// Applies `stream-idmp-duration`.
    pub fn set_stream_idmp_seconds(&self, seconds: u64) {
        self.stream_idmp_seconds.store(u32::try_from(seconds).unwrap_or(u32::MAX), Relaxed);
    }

    /// How long XADD IDMP remembers a message.
    #[must_use]
    pub fn stream_idmp_seconds(&self) -> u64 {
        self.stream_idmp_seconds.load(Relaxed).into()
    }

    /// The limits for hashes.
    #[must_use]
    pub fn hash(&self) -> Compact {
        self.hash.get()
    }

    /// The limits for sets that have a non-integer member.
    #[must_use]
    pub fn set(&self) -> Compact {
        self.set.get()
    }

    /// The limits for sorted sets.
    #[must_use]
    pub fn sorted_set(&self) -> Compact {
        self.sorted_set.get()
    }

    /// The maximum number of members of an intset.
    #[must_use]
    pub fn intset_len_max(&self) -> u64 {
        u64::from(self.intset_len_max.load(Relaxed))
    }
}
