//! The state of a VM that lives outside Lua. Native functions reach it through their stack.

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;

use trefoil_wire::Span;
use trefoil_wire::resp::ReplyBuf;

use crate::budget::Budget;
use crate::function::LibraryFunction;
use crate::host::{Abort, Host};
use crate::options::RunOptions;

/// State that the allocator, the hook and native functions share.
#[derive(Default)]
pub(crate) struct Context {
    pub(crate) memory_bytes: Cell<usize>,
    pub(crate) memory_bytes_max: Cell<usize>,
    /// Set while a host is attached and not in use. Only `Vm::enter_with` attaches one.
    pub(crate) host: Cell<Option<NonNull<dyn Host>>>,
    pub(crate) aborted: Cell<Option<Abort>>,
    pub(crate) stack_base: Cell<usize>,
    /// The line on which the last uncaught error was raised.
    pub(crate) error_line: Cell<Option<i32>>,
    pub(crate) options: Cell<RunOptions>,
    pub(crate) buffers: RefCell<CallBuffers>,
    pub(crate) random: Cell<u64>,
    /// The functions registered so far, while a library loads.
    pub(crate) registered: RefCell<Option<Vec<LibraryFunction>>>,
    /// Present in the VM of a conflict handler.
    pub(crate) budget: Option<Budget>,
    /// Instructions since the last check of the limits, if the hook runs for each one.
    pub(crate) unchecked_instructions: Cell<usize>,
}

impl Context {
    /// Calls the attached host, if there is one.
    pub(crate) fn with_host<T>(&self, call: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
        let mut host = self.host.take()?;
        // SAFETY: `Vm::enter_with` borrows the host for as long as it is attached, and taking the
        // pointer out of the cell makes this the only reference.
        let result = call(unsafe { host.as_mut() });
        self.host.set(Some(host));
        Some(result)
    }
}

/// Buffers that `redis.call` reuses, so that it does not allocate.
#[derive(Default)]
pub(crate) struct CallBuffers {
    pub(crate) bytes: Vec<u8>,
    pub(crate) spans: Vec<Span>,
    pub(crate) reply: ReplyBuf,
}
