//! Returns small sets of integers in ascending order.
//!
//! Redis promises no order, but it stores such sets sorted, and programs have come to rely on that.
//! Trefoil stores only some of them sorted, so it also sorts when it replies.

use std::ops::ControlFlow;

use trefoil_store::collection::{Member, TableView};
use trefoil_store::txn::Txn;

/// The rule for the current value of `set-max-intset-entries`.
#[derive(Clone, Copy)]
pub(in crate::families) struct IntsetOrder {
    len_max: u64,
}

impl IntsetOrder {
    pub(in crate::families) fn new(txn: &Txn<'_>) -> IntsetOrder {
        IntsetOrder { len_max: txn.keyspace().encodings().intset_len_max() }
    }

    /// Returns the members in ascending order, or None unless this is a small set of integers.
    pub(super) fn ascending(self, set: TableView<'_>) -> Option<Vec<i64>> {
        let len = Some(set.len()).filter(|&len| len <= self.len_max)?;
        let mut integers = Vec::new();
        set.members(|member| {
            let Some(integer) = member.integer() else { return ControlFlow::Break(()) };
            integers.push(integer);
            ControlFlow::Continue(())
        });
        integers.sort_unstable();
        (integers.len() as u64 == len).then_some(integers)
    }

    /// Visits all members of any set in reply order.
    pub(in crate::families) fn for_each(self, set: TableView<'_>, mut visit: impl FnMut(&[u8])) {
        match self.ascending(set) {
            Some(all) => all.into_iter().for_each(|it| Member::Integer(it).with_bytes(&mut visit)),
            None => set.for_each(|member| visit(member.name)),
        }
    }

    /// Puts a computed set into reply order. `integer` parses a member.
    pub(super) fn sort<T>(self, members: &mut [T], integer: impl Fn(&T) -> Option<i64>) {
        let is_small = members.len() as u64 <= self.len_max;
        if is_small && members.iter().all(|member| integer(member).is_some()) {
            members.sort_by_cached_key(integer);
        }
    }
}
