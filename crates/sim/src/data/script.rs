//! Runs drawn commands from a Lua script in the real engine, within one transaction.

use std::cell::RefCell;
use std::time::Duration;

use trefoil_script::{Abort, Engine, Function, Host, Invocation, LogLevel, Script};
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use super::line::{find, run_handler};

/// Runs the commands in ARGV, each of which ends with `;`. It stops when the key is gone, so its
/// writes depend on what it reads, and a refused command ends it with its earlier writes in place.
const SOURCE: &str = "
    local first = 1
    for at, word in ipairs(ARGV) do
        if word == ';' then
            redis.call(unpack(ARGV, first, at - 1))
            if redis.call('EXISTS', KEYS[1]) == 0 then return end
            first = at + 1
        end
    end";

thread_local! {
    /// The script keeps no state, so sharing an engine between runs does not affect determinism.
    static ENGINE: RefCell<(Engine, Function)> = {
        let mut engine = Engine::new(0, trefoil_config::version::REDIS_VERSION);
        let function = Script::parse(SOURCE.as_bytes()).and_then(|script| engine.compile(&script));
        RefCell::new((engine, function.expect("the script compiles")))
    };
}

/// Runs the script. `args` holds the key and then the commands.
pub(super) fn run(args: Args<'_>, txn: &mut Txn<'_>, db: u8) {
    let mut host = TransactionHost { txn, db, was_refused: false };
    let result = ENGINE.with_borrow_mut(|(engine, function)| {
        let invocation = Invocation { function: *function, name: b"sim", args, key_count: 1 };
        engine.run(invocation, &mut host, Reply::new(&mut ReplyBuf::new(), Protocol::Resp2))
    });
    assert_eq!(result.is_err(), host.was_refused, "only a refused command fails it: {result:?}");
}

struct TransactionHost<'h, 't> {
    txn: &'h mut Txn<'t>,
    db: u8,
    was_refused: bool,
}

impl Host for TransactionHost<'_, '_> {
    fn call(&mut self, args: Args<'_>, mut reply: Reply<'_>) -> Result<(), Abort> {
        if let Err(error) = run_handler(find(args), args, self.txn, self.db, reply.buf) {
            self.was_refused = true;
            reply.buf.clear();
            reply.error(&error.text());
        }
        Ok(())
    }

    fn is_permitted(&mut self, _: Args<'_>) -> Result<bool, &'static str> {
        Ok(true)
    }

    fn poll(&mut self) -> Result<(), Abort> {
        Ok(())
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}
