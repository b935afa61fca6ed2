//! Returns small sets of integers in ascending order.
//!
//! Redis promises no order, but it stores such sets sorted, and programs have come to rely on that.
//! Trefoil sorts them when it replies.

use std::ops::ControlFlow;

use trefoil_store::collection::TableView;
use trefoil_store::txn::Txn;

use crate::numbers::parse_i64;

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
    pub(super) fn ascending(self, set: TableView<'_>) -> Option<impl Iterator<Item = &[u8]>> {
        if set.len() > self.len_max {
            return None;
        }
        let mut numbered = Vec::new();
        set.walk(|member| {
            let Some(number) = parse_i64(member.name) else { return ControlFlow::Break(()) };
            numbered.push((number, member.name));
            ControlFlow::Continue(())
        });
        (numbered.len() as u64 == set.len()).then(|| {
            numbered.sort_unstable_by_key(|&(number, _)| number);
            numbered.into_iter().map(|(_, member)| member)
        })
    }

    /// Visits all members of any set in reply order.
    pub(in crate::families) fn for_each<'t>(
        self,
        set: TableView<'t>,
        mut visit: impl FnMut(&'t [u8]),
    ) {
        match self.ascending(set) {
            Some(members) => members.for_each(visit),
            None => set.for_each(|member| visit(member.name)),
        }
    }

    /// Puts a computed set into reply order.
    pub(super) fn sort(self, members: &mut [impl AsRef<[u8]>]) {
        let is_small = members.len() as u64 <= self.len_max;
        if is_small && members.iter().all(|member| parse_i64(member.as_ref()).is_some()) {
            members.sort_by_cached_key(|member| parse_i64(member.as_ref()));
        }
    }
}
