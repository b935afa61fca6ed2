//! A LuaJIT state with limits on memory, native stack depth and running time.
//!
//! The `jit`, `ffi`, `io`, `os`, `debug` and `package` libraries are never opened. Without `jit`
//! the compiler stays off, which the instruction hook depends on.

use std::alloc::{Layout, alloc, dealloc, realloc};
use std::ffi::{c_int, c_void};
use std::ptr::{NonNull, null_mut};
use std::rc::Rc;

use mlua::ffi;

use crate::budget::Budget;
use crate::context::Context;
use crate::host::{Abort, Host};
use crate::stack::{Native, Stack, Value};

/// Instructions between two calls of the hook.
pub(crate) const HOOK_INTERVAL: i32 = 128;

/// LuaJIT does not limit recursion through C functions such as `string.gsub`, so the hook does.
/// One interval adds at most about 400 kB, and threads have 2 MB.
const NATIVE_STACK_BYTES_MAX: usize = 512 << 10;

/// The alignment that LuaJIT's own allocator provides.
const ALIGNMENT: usize = 8;

/// The size of LuaJIT's upvalue object. If allocating one fails, LuaJIT later frees the unfinished
/// closure with the wrong size. Such blocks may therefore exceed the limit until the next hook.
const UPVALUE_LEN: usize = 48;

/// Lua's message for a failed allocation.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";
pub(crate) const MEMORY_LIMIT_ERROR: &str =
    "ERR not enough memory: the script exceeded lua-memory-limit, or the memory that is left.";

/// An owned Lua state with the base, table, string, math and bit libraries.
pub(crate) struct Vm {
    state: NonNull<ffi::lua_State>,
    /// Not a `Box`, because the state holds a pointer to it.
    context: Rc<Context>,
}

// SAFETY: a Lua state is not tied to a thread. The `Rc` is never cloned, and a host is attached
// only while the VM is mutably borrowed.
unsafe impl Send for Vm {}

impl Vm {
    pub(crate) fn new(budget: Option<Budget>) -> Vm {
        let context = Rc::new(Context { budget, ..Context::default() });
        context.memory_bytes_max.set(usize::MAX);
        // SAFETY: the context is dropped after the state is closed.
        let state = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&context).cast_mut().cast()) };
        let mut vm = Vm { state: NonNull::new(state).expect("memory for a Lua state"), context };
        let libraries: [Native; 5] = [
            ffi::luaopen_base,
            ffi::luaopen_table,
            ffi::luaopen_string,
            ffi::luaopen_math,
            ffi::luaopen_bit,
        ];
        vm.enter(|stack| {
            if stack.context().budget.is_some() {
                // Memory use must not depend on when the collector runs.
                stack.stop_collector();
            }
            for open in libraries {
                stack.push_native(open, 0);
                stack.call(0);
            }
            stack.set_hook(hook, HOOK_INTERVAL);
        })
        .expect("the standard libraries open");
        vm
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// Runs `body` in a protected call with an empty stack. Returns the message of a Lua error.
    pub(crate) fn enter<T>(&mut self, body: impl FnOnce(Stack<'_>) -> T) -> Result<T, String> {
        let (mut body, mut result) = (Some(body), None);
        let mut once = |stack: Stack<'_>| {
            if stack.context().aborted.take().is_some() {
                stack.set_hook(hook, HOOK_INTERVAL);
            }
            result = body.take().map(|body| body(stack));
        };
        let mut erased: &mut dyn FnMut(Stack<'_>) = &mut once;
        self.context.stack_base.set((&raw const erased).addr());
        // SAFETY: the state is live, and `run_body` casts the pointer back to the same type.
        unsafe { ffi::lua_cpcall(self.state.as_ptr(), run_body, (&raw mut erased).cast()) };
        result.ok_or_else(|| self.pop_error())
    }

    /// Like [`Vm::enter`], with a host attached.
    pub(crate) fn enter_with<T>(
        &mut self,
        host: &mut dyn Host,
        body: impl FnOnce(Stack<'_>) -> T,
    ) -> Result<T, String> {
        // SAFETY: this only erases the lifetime. The pointer is removed before the borrow ends.
        let host = unsafe { std::mem::transmute::<&mut dyn Host, NonNull<dyn Host>>(host) };
        self.context.host.set(Some(host));
        let result = self.enter(body);
        self.context.host.set(None);
        result
    }

    fn pop_error(&mut self) -> String {
        // SAFETY: reading a slot and shrinking the stack cannot raise, so they need no protection.
        let stack = unsafe { Stack::new(self.state.as_ptr()) };
        let message = match stack.get(-1) {
            Value::String(message) => String::from_utf8_lossy(message).into_owned(),
            _ => "unknown error".to_owned(),
        };
        stack.set_top(0);
        message
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: the state is live and is not used again.
        unsafe { ffi::lua_close(self.state.as_ptr()) };
    }
}

impl Stack<'_> {
    /// Ends the run. Every further instruction raises the error again, which defeats `pcall`.
    pub(crate) fn abort(self, reason: Abort) -> ! {
        self.context().aborted.set(Some(reason));
        self.set_hook(hook, 1);
        self.push_string(reason.0);
        self.raise()
    }

    /// For a replacement of the hook: checks the limits at the instructions where the hook would.
    pub(crate) fn count_instructions(self, count: usize) {
        let unchecked = &self.context().unchecked_instructions;
        let total = unchecked.get() + count;
        unchecked.set(total % HOOK_INTERVAL as usize);
        (0..total / HOOK_INTERVAL as usize).for_each(|_| check_limits(self));
    }

    fn check_native_depth(self) {
        let depth = self.context().stack_base.get().abs_diff((&raw const self).addr());
        if depth > NATIVE_STACK_BYTES_MAX {
            self.abort(Abort("ERR C stack overflow"));
        }
    }

    /// Ends the run if the host asks for that.
    pub(crate) fn poll(self) {
        if let Some(Err(reason)) = self.context().with_host(|host| host.poll()) {
            self.abort(reason);
        }
    }

    /// Applies the memory limit to a buffer that a native function builds outside the Lua heap.
    pub(crate) fn check_buffer(self, len: usize) {
        let context = self.context();
        if len.saturating_add(context.memory_bytes.get()) > context.memory_bytes_max.get() {
            self.push_string(OUT_OF_MEMORY);
            self.raise();
        }
    }
}

unsafe extern "C-unwind" fn run_body(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `Vm::enter` passes its closure as the only argument of this protected call.
    let (stack, body) = unsafe {
        let body = ffi::lua_touserdata(state, 1).cast::<&mut dyn FnMut(Stack<'_>)>();
        (Stack::new(state), &mut *body)
    };
    stack.set_top(0);
    body(stack);
    0
}

unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua code runs only inside `Vm::enter`.
    check_limits(unsafe { Stack::new(state) });
}

fn check_limits(stack: Stack<'_>) {
    let context = stack.context();
    if let Some(reason) = context.aborted.get() {
        stack.abort(reason);
    }
    stack.check_native_depth();
    match &context.budget {
        Some(budget) => {
            if let Err(reason) = budget.charge_instructions(HOOK_INTERVAL as usize) {
                stack.abort(reason);
            }
        }
        None => stack.poll(),
    }
    if context.memory_bytes.get() > context.memory_bytes_max.get() {
        stack.abort(Abort(if context.budget.is_some() {
            OUT_OF_MEMORY
        } else {
            MEMORY_LIMIT_ERROR
        }));
    }
}

unsafe extern "C" fn allocate(
    context: *mut c_void,
    block: *mut c_void,
    old_len: usize,
    new_len: usize,
) -> *mut c_void {
    // SAFETY: `Vm::new` registered the context as the user data.
    let context = unsafe { &*context.cast::<Context>() };
    let old_len = if block.is_null() { 0 } else { old_len };
    let total = (context.memory_bytes.get() - old_len).saturating_add(new_len);
    let exceeds_limit = total > context.memory_bytes_max.get().min(usize::MAX / 4);
    if exceeds_limit && new_len > old_len && new_len != UPVALUE_LEN {
        return null_mut();
    }
    if let Some(budget) = context.budget.as_ref().filter(|_| block.is_null()) {
        budget.note_allocation(new_len);
    }
    // SAFETY: Lua passes the size with which it allocated the block, and sizes were bounded above.
    let moved = unsafe {
        let layout = |len| Layout::from_size_align_unchecked(len, ALIGNMENT);
        match (block.is_null(), new_len) {
            (true, 0) => null_mut(),
            (true, _) => alloc(layout(new_len)),
            (false, 0) => {
                dealloc(block.cast(), layout(old_len));
                null_mut()
            }
            (false, _) => realloc(block.cast(), layout(old_len), new_len),
        }
    };
    if new_len == 0 || !moved.is_null() {
        context.memory_bytes.set(total);
    }
    moved.cast()
}
