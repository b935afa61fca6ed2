//! A thin wrapper over the Lua C API.
//!
//! mlua's high-level API takes a lock and a registry slot for each value, and raises errors as
//! userdata where scripts expect strings and tables. This crate therefore uses its raw bindings.
//!
//! A [`Stack`] exists only inside a protected call. A Lua error unwinds through Rust frames and
//! runs their destructors, so it must never cross `catch_unwind`. LuaJIT grows the stack on every
//! push. Users within this crate keep two rules of the C API: a negative index names an existing
//! slot, and a borrowed string is used only while the stack or a table still references it.

use std::ffi::{CStr, c_int};
use std::marker::PhantomData;

use mlua::ffi;

use crate::context::Context;
use crate::source::dialect;

pub(crate) const GLOBALS: c_int = ffi::LUA_GLOBALSINDEX;
pub(crate) const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// A function that Lua can call.
pub(crate) type Native = ffi::lua_CFunction;

/// Turns a `fn(Stack) -> i32`, which returns its number of results, into a [`Native`].
macro_rules! native {
    ($function:expr) => {{
        unsafe extern "C-unwind" fn entry(state: *mut mlua::lua_State) -> std::ffi::c_int {
            let function: fn($crate::stack::Stack<'_>) -> i32 = $function;
            // SAFETY: only a `Vm` calls this function, and it does so inside a protected call.
            function(unsafe { $crate::stack::Stack::new(state) })
        }
        entry as $crate::stack::Native
    }};
}
pub(crate) use native;

/// Calls a function of the C API on a stack.
macro_rules! api {
    ($stack:ident.$function:ident($($argument:expr),*)) => {{
        // SAFETY: the state is live and in a protected call (`Stack::new`). Operations on tables
        // check the operand's type first, and the module's rules cover the indexes.
        unsafe { ffi::$function($stack.state $(, $argument)*) }
    }};
}

/// A view of one stack slot.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    /// `cjson.null`, the only light userdata that scripts can see.
    Null,
    Other,
}

/// The stack of the running Lua thread.
#[derive(Clone, Copy)]
pub(crate) struct Stack<'a> {
    state: *mut ffi::lua_State,
    frame: PhantomData<&'a Context>,
}

impl<'a> Stack<'a> {
    /// # Safety
    /// `state` belongs to a [`crate::vm::Vm`] and stays inside a protected call for `'a`.
    pub(crate) unsafe fn new(state: *mut ffi::lua_State) -> Stack<'a> {
        Stack { state, frame: PhantomData }
    }

    pub(crate) fn context(self) -> &'a Context {
        let mut context = std::ptr::null_mut();
        api!(self.lua_getallocf(&raw mut context));
        // SAFETY: the allocator's user data is the VM's context, which outlives the state.
        unsafe { &*context.cast() }
    }

    pub(crate) fn top(self) -> i32 {
        api!(self.lua_gettop())
    }

    pub(crate) fn set_top(self, top: i32) {
        api!(self.lua_settop(top));
    }

    pub(crate) fn pop(self, count: i32) {
        self.set_top(-count - 1);
    }

    /// Applies Lua's limit on the number of results of a native function.
    pub(crate) fn check_result_count(self) {
        if api!(self.lua_checkstack(2)) == 0 {
            self.fail("stack overflow (too many results)");
        }
    }

    /// Moves the top value to `index`, shifting the values above it up.
    pub(crate) fn insert(self, index: i32) {
        api!(self.lua_insert(index));
    }

    #[inline]
    pub(crate) fn get(self, index: i32) -> Value<'a> {
        match api!(self.lua_type(index)) {
            ffi::LUA_TNONE | ffi::LUA_TNIL => Value::Nil,
            ffi::LUA_TBOOLEAN => Value::Boolean(api!(self.lua_toboolean(index)) != 0),
            ffi::LUA_TNUMBER => Value::Number(api!(self.lua_tonumber(index))),
            ffi::LUA_TSTRING => Value::String(self.check_string(index)),
            ffi::LUA_TTABLE => Value::Table,
            ffi::LUA_TFUNCTION => Value::Function,
            ffi::LUA_TLIGHTUSERDATA => Value::Null,
            _ => Value::Other,
        }
    }

    pub(crate) fn type_name(self, index: i32) -> &'static str {
        let name = api!(self.luaL_typename(index));
        // SAFETY: type names are static C strings.
        unsafe { CStr::from_ptr(name) }.to_str().unwrap_or_default()
    }

    /// Returns a string, converting a number in place. Raises an argument error for other types.
    pub(crate) fn check_string(self, index: i32) -> &'a [u8] {
        let mut len = 0;
        let start = api!(self.luaL_checklstring(index, &raw mut len));
        // SAFETY: Lua returned a string of `len` bytes, and it never moves or changes strings.
        unsafe { std::slice::from_raw_parts(start.cast(), len) }
    }

    /// Like [`Stack::check_string`], but returns `None` for other types.
    pub(crate) fn to_text(self, index: i32) -> Option<&'a [u8]> {
        (api!(self.lua_isstring(index)) != 0).then(|| self.check_string(index))
    }

    pub(crate) fn check_number(self, index: i32) -> f64 {
        api!(self.luaL_checknumber(index))
    }

    /// Returns a number or the value of a numeric string.
    pub(crate) fn to_number(self, index: i32) -> Option<f64> {
        (api!(self.lua_isnumber(index)) != 0).then(|| self.check_number(index))
    }

    pub(crate) fn optional_integer(self, index: i32) -> Option<i64> {
        (self.get(index) != Value::Nil).then(|| self.check_number(index) as i64)
    }

    /// The result of the `#` operator.
    pub(crate) fn length(self, index: i32) -> usize {
        api!(self.lua_objlen(index))
    }

    pub(crate) fn is_less(self, left: i32, right: i32) -> bool {
        api!(self.lua_lessthan(left, right)) != 0
    }

    pub(crate) fn push_nil(self) {
        api!(self.lua_pushnil());
    }

    pub(crate) fn push_null(self) {
        api!(self.lua_pushlightuserdata(std::ptr::null_mut()));
    }

    pub(crate) fn push_boolean(self, value: bool) {
        api!(self.lua_pushboolean(value.into()));
    }

    pub(crate) fn push_number(self, value: f64) {
        api!(self.lua_pushnumber(value));
    }

    /// Overwrites the existing slot at the absolute `index` with a double.
    pub(crate) fn set_number(self, index: i32, value: f64) {
        self.push_number(value);
        api!(self.lua_replace(index));
    }

    pub(crate) fn push_string(self, value: impl AsRef<[u8]>) {
        let value = value.as_ref();
        api!(self.lua_pushlstring_(value.as_ptr().cast(), value.len()));
    }

    pub(crate) fn push_copy(self, index: i32) {
        api!(self.lua_pushvalue(index));
    }

    /// Pushes a table with room for `items` array elements.
    pub(crate) fn push_table(self, items: usize) {
        self.push_sized_table(items, 0);
    }

    /// Pushes a table with room for a list of `items`, and for `fields` other keys.
    pub(crate) fn push_sized_table(self, items: usize, fields: c_int) {
        api!(self.lua_createtable(items.min(1 << 24) as c_int, fields));
    }

    /// Pushes a function that captures, and pops, the top `upvalues` values.
    pub(crate) fn push_native(self, function: Native, upvalues: i32) {
        api!(self.lua_pushcclosure(function, upvalues));
    }

    pub(crate) fn push_upvalue(self) {
        self.push_copy(ffi::lua_upvalueindex(1));
    }

    /// Pushes a table of functions.
    pub(crate) fn push_module(self, functions: &[(&str, Native)]) {
        self.push_table(0);
        for &(name, function) in functions {
            self.push_native(function, 0);
            self.set_field(self.top() - 1, name);
        }
    }

    pub(crate) fn check_table(self, index: i32) {
        api!(self.luaL_checktype(index, ffi::LUA_TTABLE));
    }

    /// Replaces the key on top with its value. No table operation here runs metamethods.
    pub(crate) fn look_up(self, table: i32) -> Value<'a> {
        self.check_table(table);
        api!(self.lua_rawget_(table));
        self.get(-1)
    }

    /// Pushes a field of the table at the absolute index `table`.
    pub(crate) fn push_field(self, table: i32, name: impl AsRef<[u8]>) -> Value<'a> {
        self.push_string(name);
        self.look_up(table)
    }

    /// Pushes the metatable of a value. Returns false, and pushes nothing, if it has none.
    pub(crate) fn push_metatable(self, index: i32) -> bool {
        api!(self.lua_getmetatable(index)) != 0
    }

    pub(crate) fn push_item(self, table: i32, position: i32) {
        self.check_table(table);
        api!(self.lua_rawgeti_(table, position));
    }

    /// Pops a value and the key below it into a table.
    pub(crate) fn set_pair(self, table: i32) {
        self.check_table(table);
        api!(self.lua_rawset(table));
    }

    /// Pops a value into a field of the table at the absolute index `table`.
    pub(crate) fn set_field(self, table: i32, name: &str) {
        self.push_string(name);
        self.insert(-2);
        self.set_pair(table);
    }

    pub(crate) fn set_item(self, table: i32, position: i32) {
        self.check_table(table);
        api!(self.lua_rawseti_(table, position));
    }

    /// Replaces the top value with `{ [name] = value }`.
    pub(crate) fn wrap(self, name: &str) {
        api!(self.lua_createtable(0, 1));
        self.insert(-2);
        self.set_field(self.top() - 1, name);
    }

    /// Calls `visit` with the stack indexes of each key and value of a table (absolute index).
    pub(crate) fn for_each(self, table: i32, mut visit: impl FnMut(i32, i32)) {
        self.all(table, |key, value| {
            visit(key, value);
            true
        });
    }

    /// Like [`Stack::for_each`], until `accepts` returns false. Returns whether it never did.
    pub(crate) fn all(self, table: i32, mut accepts: impl FnMut(i32, i32) -> bool) -> bool {
        self.check_table(table);
        self.push_nil();
        let key = self.top();
        while api!(self.lua_next(table)) != 0 {
            if !accepts(key, key + 1) {
                self.set_top(key - 1);
                return false;
            }
            self.set_top(key);
        }
        true
    }

    /// Pops a value into the registry and returns its slot.
    pub(crate) fn register(self) -> i32 {
        api!(self.luaL_ref(REGISTRY))
    }

    pub(crate) fn unregister(self, slot: i32) {
        api!(self.luaL_unref(REGISTRY, slot));
    }

    /// Compiles Lua 5.1 source and pushes the function.
    pub(crate) fn load_lua51(self, source: &[u8], name: &CStr) -> Result<(), String> {
        self.load(&dialect::translate(source, name)?, name)
    }

    /// Compiles source text, never bytecode, and pushes the function.
    pub(crate) fn load(self, source: &[u8], name: &CStr) -> Result<(), String> {
        // LuaJIT detects bytecode after skipping a byte order mark and a `#` line. A leading
        // space disables all three.
        let text = [b" ", source].concat();
        if api!(self.luaL_loadbuffer(text.as_ptr().cast(), text.len(), name.as_ptr())) == 0 {
            return Ok(());
        }
        let message = String::from_utf8_lossy(self.check_string(-1)).into_owned();
        self.pop(1);
        Err(message)
    }

    /// Calls the function below the top `arguments` values and leaves all its results.
    pub(crate) fn call(self, arguments: i32) {
        api!(self.lua_call(arguments, ffi::LUA_MULTRET));
    }

    /// Passes all arguments to the library function in the upvalue, which must have no upvalues
    /// itself. Returns the number of results.
    pub(crate) fn call_wrapped(self) -> i32 {
        if let Some(function) = api!(self.lua_tocfunction(ffi::lua_upvalueindex(1))) {
            // SAFETY: this is the frame of a native function, as the callee expects. Sharing it
            // keeps the function's name and the caller's line in error messages.
            return unsafe { function(self.state) };
        }
        self.push_upvalue();
        self.insert(1);
        self.call(self.top() - 1);
        self.top()
    }

    /// Like [`Stack::call`], but leaves one result, or returns false and leaves the error.
    pub(crate) fn try_call(self, arguments: i32, handler: i32) -> bool {
        api!(self.lua_pcall(arguments, 1, handler)) == 0
    }

    pub(crate) fn collect_garbage(self) {
        api!(self.lua_gc(ffi::LUA_GCCOLLECT, 0));
    }

    pub(crate) fn stop_collector(self) {
        api!(self.lua_gc(ffi::LUA_GCSTOP, 0));
    }

    pub(crate) fn set_hook(self, hook: ffi::lua_Hook, instructions: i32) {
        api!(self.lua_sethook(Some(hook), ffi::LUA_MASKCOUNT, instructions));
    }

    /// The current line of the innermost function that belongs to a script or a library.
    pub(crate) fn script_line(self) -> Option<i32> {
        // SAFETY: the record consists of integers and raw pointers.
        let mut frame: ffi::lua_Debug = unsafe { std::mem::zeroed() };
        for level in 0..16 {
            if api!(self.lua_getstack(level, &raw mut frame)) == 0 {
                break;
            }
            api!(self.lua_getinfo(c"Sl".as_ptr(), &raw mut frame));
            // SAFETY: option `S` has set `source` to a C string.
            if unsafe { CStr::from_ptr(frame.source) }.to_bytes().starts_with(b"@user_") {
                return Some(frame.currentline);
            }
        }
        None
    }

    /// In a hook, the name of the variable in a register of the running function.
    pub(crate) fn variable_name(self, index: i32) -> Option<&'a [u8]> {
        // SAFETY: the record consists of integers and raw pointers.
        let mut frame: ffi::lua_Debug = unsafe { std::mem::zeroed() };
        if api!(self.lua_getstack(0, &raw mut frame)) == 0 {
            return None;
        }
        let name = api!(self.lua_getlocal(&raw const frame, index));
        if name.is_null() {
            return None;
        }
        self.pop(1);
        // SAFETY: it is a C string that is static, or belongs to the running function.
        Some(unsafe { CStr::from_ptr(name) }.to_bytes())
    }

    /// Raises the top value as an error.
    pub(crate) fn raise(self) -> ! {
        api!(self.lua_error())
    }

    /// Raises a message, prefixed with the caller's position.
    pub(crate) fn fail(self, message: impl AsRef<[u8]>) -> ! {
        api!(self.luaL_where(1));
        self.push_string(message);
        api!(self.lua_concat(2));
        self.raise()
    }

    pub(crate) fn fail_argument(self, index: i32, function: &str, problem: &str) -> ! {
        self.fail(format!("bad argument #{index} to '{function}' ({problem})"))
    }
}
