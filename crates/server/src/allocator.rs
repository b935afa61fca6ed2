//! The process's allocator, jemalloc: its options, statistics and controls. See ADR 4.

use std::ffi::{CStr, c_char, c_void};
use std::ptr::{NonNull, null, null_mut};

use tikv_jemalloc_sys::{mallctl, mallctlbymib, mallctlnametomib, malloc_stats_print};
use trefoil_node::node::{Allocator, AllocatorStats};
use trefoil_store::mover::Pages;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc reads these options when it starts, and then `_RJEM_MALLOC_CONF` from the environment.
// SAFETY: it overrides jemalloc's weak symbol of this name, a pointer to a C string.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &u8 = &concat!(
    // Any thread can reuse what another has freed.
    "narenas:1,",
    // A thread caches less than 1 MB.
    "tcache_ncached_max:1-256:64|257-1024:16|1025-4096:4|4097-32768:2,",
    // Free pages go back to the kernel within a second. Until then they serve any request.
    "dirty_decay_ms:1000,muzzy_decay_ms:0,lg_extent_max_active_fit:12",
    // Transparent huge pages make resident memory unpredictable.
    trefoil_platform::no_huge_pages!(),
    "\0",
)
.as_bytes()[0];

/// A slab is sparse if at least one of this many places is free.
const SPARSE_ONE_IN: usize = 16;

/// The controls that commands use.
pub(crate) struct Jemalloc;

impl Allocator for Jemalloc {
    fn name(&self) -> &'static str {
        "jemalloc"
    }

    fn stats(&self) -> AllocatorStats {
        // SAFETY: these are the types of the controls. Writing `epoch` refreshes the statistics.
        let [allocated, active, resident] = unsafe {
            write(c"epoch", 1u64);
            [c"stats.allocated", c"stats.active", c"stats.resident"]
                .map(|name| read::<usize>(name) as u64)
        };
        AllocatorStats { allocated, active, resident }
    }

    fn report(&self) -> String {
        unsafe extern "C" fn append(text: *mut c_void, piece: *const c_char) {
            // SAFETY: `text` is the string below, and jemalloc passes a C string.
            unsafe { (*text.cast::<String>()).push_str(&CStr::from_ptr(piece).to_string_lossy()) };
        }
        let mut text = String::new();
        // SAFETY: `append` runs only during this call.
        unsafe { malloc_stats_print(Some(append), (&raw mut text).cast(), null()) };
        text
    }

    fn purge(&self) {
        flush_thread_cache();
        // Index 4096 means all arenas.
        trigger(c"arena.4096.purge");
    }
}

/// Releases the free pages that are due. jemalloc does so by itself only while threads allocate.
pub(crate) fn decay() {
    trigger(c"arena.4096.decay");
}

/// Gives up the calling thread's cached blocks, each of which can keep a slab in use.
pub(crate) fn flush_thread_cache() {
    trigger(c"thread.tcache.flush");
}

/// Asks jemalloc how full its slabs are.
pub(crate) struct Slabs {
    query: [usize; 3],
}

impl Slabs {
    /// Turns the calling thread's cache off, so that a moved block does not land in the place that
    /// the previous one left. jemalloc then fills its oldest slabs first, and the newest become
    /// empty.
    pub(crate) fn for_this_thread() -> Slabs {
        let (mut query, mut len) = ([0; 3], 3);
        let name = c"experimental.utilization.batch_query";
        // SAFETY: the control is a `bool`, and `query` has room for `len` numbers.
        let error = unsafe {
            write(c"thread.tcache.enabled", false);
            mallctlnametomib(name.as_ptr(), query.as_mut_ptr(), &raw mut len)
        };
        assert_eq!(error, 0, "jemalloc has no {name:?}");
        Slabs { query }
    }
}

impl Pages for Slabs {
    unsafe fn is_sparse(&self, mut address: NonNull<u8>) -> bool {
        let mut answer = [0usize; 3];
        let mut len = size_of_val(&answer);
        let (output, input) = (answer.as_mut_ptr().cast(), (&raw mut address).cast());
        // SAFETY: the control reads one pointer into a live allocation, and writes three numbers.
        unsafe {
            mallctlbymib(self.query.as_ptr(), 3, output, &raw mut len, input, size_of::<usize>())
        };
        let [free, places, _bytes] = answer;
        free > 0 && free * SPARSE_ONE_IN >= places
    }
}

/// Runs a control that has no value. It fails only if there is nothing to do.
fn trigger(name: &CStr) {
    // SAFETY: the call passes no memory but the name.
    unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}

/// # Safety
/// `T` is the type of the control.
unsafe fn read<T: Default>(name: &CStr) -> T {
    let (mut value, mut len) = (T::default(), size_of::<T>());
    // SAFETY: jemalloc writes one `T`.
    let error =
        unsafe { mallctl(name.as_ptr(), (&raw mut value).cast(), &raw mut len, null_mut(), 0) };
    assert_eq!(error, 0, "cannot read jemalloc's {name:?}");
    value
}

/// # Safety
/// `T` is the type of the control.
unsafe fn write<T>(name: &CStr, mut value: T) {
    let input = (&raw mut value).cast();
    // SAFETY: jemalloc reads one `T`.
    let error = unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), input, size_of::<T>()) };
    assert_eq!(error, 0, "cannot write jemalloc's {name:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_are_in_force() {
        assert!(Jemalloc.report().contains("opt.narenas: 1\n"));
        let AllocatorStats { allocated, active, resident } = Jemalloc.stats();
        assert!(allocated > 0 && active > 0 && resident > 0);
    }

    #[test]
    fn a_slab_becomes_sparse_when_its_neighbours_are_freed() {
        let slabs = Slabs::for_this_thread();
        // SAFETY: each vector is a live allocation.
        let is_sparse = |it: &&Vec<u8>| unsafe { slabs.is_sparse(NonNull::from(&it[0])) };
        let blocks = vec![vec![1u8; 440]; 10_000];
        assert!(blocks.iter().filter(is_sparse).count() < 2_000);
        let blocks = Vec::from_iter(blocks.into_iter().step_by(2));
        assert!(blocks.iter().filter(is_sparse).count() > 4_000);
    }
}
