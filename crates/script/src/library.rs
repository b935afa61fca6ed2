//! Loads function libraries.

use std::time::Duration;

use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::engine::{Engine, error_message};
use crate::function::LibraryFunction;
use crate::host::{Abort, Host, LogLevel};
use crate::source::analysis::Analysis;
use crate::source::{check_len, shebang};
use crate::vm::HOOK_INTERVAL;

/// The limit for a library's top-level code. It counts instructions instead of time, so a library
/// that loaded once also loads on every worker of every replica.
const LOAD_INSTRUCTIONS_MAX: i32 = 20_000_000;

/// A library that is loaded into an engine.
pub struct Library {
    /// Its functions, in the order of registration.
    pub functions: Vec<LibraryFunction>,
    /// The commands that any of its functions can call.
    pub analysis: Analysis,
}

impl Engine {
    /// Runs a library's top-level code and collects its functions, or returns the error reply.
    /// The load fails once `is_overdue` returns true.
    pub fn load_library(
        &mut self,
        source: &[u8],
        log: fn(LogLevel, &[u8]),
        is_overdue: &dyn Fn() -> bool,
    ) -> Result<Library, String> {
        check_len(source)?;
        let body = shebang::split(source).1;
        self.vm.context().registered.replace(Some(Vec::new()));
        let mut loader = Loader { instructions: 0, log, is_overdue };
        let loaded = self.vm.enter_with(&mut loader, |stack| {
            stack
                .load_lua51(body, c"@user_function")
                .map_err(|error| format!("ERR Error compiling function: {error}"))?;
            if stack.try_call(0, 0) {
                return Ok(());
            }
            Err(format!("ERR Error registering functions: {}", error_message(stack)))
        });
        let functions = self.vm.context().registered.take().unwrap_or_default();
        if let Err(error) = loaded.unwrap_or_else(|error| Err(format!("ERR {error}"))) {
            functions.iter().for_each(|registered| self.release(registered.function));
            self.collect_garbage();
            return Err(error);
        }
        if functions.is_empty() {
            return Err("ERR No functions registered".to_owned());
        }
        Ok(Library { functions, analysis: Analysis::of_library(body) })
    }
}

/// The host of a library's top-level code, which has no access to data.
struct Loader<'a> {
    instructions: i32,
    log: fn(LogLevel, &[u8]),
    is_overdue: &'a dyn Fn() -> bool,
}

const NO_COMMANDS: &str =
    "ERR commands can be called only inside a function, not while its library loads";

impl Host for Loader<'_> {
    fn call(&mut self, _: Args<'_>, _: Reply<'_>) -> Result<(), Abort> {
        Err(Abort(NO_COMMANDS))
    }

    fn is_permitted(&mut self, _: Args<'_>) -> Result<bool, &'static str> {
        Err(NO_COMMANDS)
    }

    fn poll(&mut self) -> Result<(), Abort> {
        self.instructions += HOOK_INTERVAL;
        if self.instructions > LOAD_INSTRUCTIONS_MAX || (self.is_overdue)() {
            return Err(Abort("ERR FUNCTION LOAD timeout"));
        }
        Ok(())
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        (self.log)(level, message);
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}
