//! Moves single allocations out of sparsely used pages, for defragmentation.
//!
//! A move changes neither content nor capacity, so it is not logged or counted. An allocation that
//! a snapshot, a reply or another key shares stays where it is.

use std::ptr::NonNull;
use std::sync::Arc;

use trefoil_json::Packed;

/// The elements of a registered type that one step covers.
pub(crate) const ELEMENTS_PER_STEP: u64 = 64;
/// Larger allocations have pages of their own.
const BYTES_MAX: usize = 16 << 10;

/// Queries the allocator about the usage of its pages.
pub trait Pages {
    /// Whether moving an allocation would help to empty its page.
    ///
    /// # Safety
    /// `address` is within the first 64 bytes of a live allocation of the global allocator.
    unsafe fn is_sparse(&self, address: NonNull<u8>) -> bool;
}

/// Moves allocations and counts them.
pub struct Mover<'p> {
    pages: &'p dyn Pages,
    /// Allocations that were moved.
    pub moved: u64,
    /// Allocations that were examined and left in place.
    pub kept: u64,
}

impl<'p> Mover<'p> {
    /// A mover whose counts are 0.
    pub fn new(pages: &'p dyn Pages) -> Mover<'p> {
        Mover { pages, moved: 0, kept: 0 }
    }

    /// Whether the caller should move an allocation.
    ///
    /// # Safety
    /// See [`Pages::is_sparse`].
    pub(crate) unsafe fn should_move(&mut self, address: NonNull<u8>) -> bool {
        // SAFETY: the caller gives the same guarantee.
        let is_sparse = unsafe { self.pages.is_sparse(address) };
        *if is_sparse { &mut self.moved } else { &mut self.kept } += 1;
        is_sparse
    }

    /// `value` is the content of a `Box`, an `Arc` or a `Vec`.
    fn should_move_content<T: ?Sized>(&mut self, value: &T) -> bool {
        (1..BYTES_MAX).contains(&size_of_val(value))
            // SAFETY: content that is not empty is on the heap, after at most the reference counts.
            && unsafe { self.should_move(NonNull::from(value).cast()) }
    }

    pub(crate) fn bytes(&mut self, bytes: &mut Arc<[u8]>) {
        if Arc::get_mut(bytes).is_some_and(|it| self.should_move_content(it)) {
            *bytes = Arc::from(&**bytes);
        }
    }

    pub(crate) fn json(&mut self, packed: &mut Packed) {
        let text = packed.value().as_str();
        if self.should_move_content(text) {
            *packed = Packed::new(text);
        }
    }

    /// `rebox` moves the content into a new box.
    pub(crate) fn boxed<T: ?Sized>(&mut self, value: &mut Box<T>, rebox: fn(&mut T) -> Box<T>) {
        if self.should_move_content(&**value) {
            *value = rebox(value);
        }
    }

    pub(crate) fn vec<T>(&mut self, items: &mut Vec<T>) {
        if self.should_move_content(&items[..]) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    /// Moves only the `Arc`'s own allocation. Returns the content, unless it is shared.
    pub(crate) fn arc<'a, T>(
        &mut self,
        value: &'a mut Arc<T>,
        placeholder: fn() -> T,
    ) -> Option<&'a mut T> {
        let content = Arc::get_mut(value)?;
        if self.should_move_content(content) {
            *value = Arc::new(std::mem::replace(content, placeholder()));
        }
        Arc::get_mut(value)
    }

    /// Moves a vector and its `Arc`. Returns the items, or none if they are shared.
    pub(crate) fn shared_vec<'a, T>(&mut self, items: &'a mut Arc<Vec<T>>) -> &'a mut [T] {
        let Some(items) = self.arc(items, Vec::new) else { return &mut [] };
        self.vec(items);
        items
    }
}
