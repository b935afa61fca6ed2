//! The transfers, locks and quorum reads that `invariants::serializable` checks.

use super::workload::Request;
use crate::invariants::serializable::{
    BALANCE_MIN, Change, Group, PARTIES, PERMITS, REENTRIES_MAX, TransactionId, Transactions,
    deadline_ms,
};
use crate::rng::Rng;
use crate::world::{Host, Micros};

/// The requests of one transaction or read.
pub(super) fn draw(
    transactions: &mut Transactions,
    now: Micros,
    host: Host,
    rng: &mut Rng,
) -> Vec<(Request, String)> {
    let group = if rng.one_in(4) { Group::Accounts } else { rng.one_of(Group::ALL) };
    let change = (!rng.one_in(3)).then(|| draw_change(group, rng));
    let (id, keys) = (transactions.begin(now, host, group, change), transactions.keys(group));
    let Some(change) = change else {
        let queued = ["MULTI".to_owned()].into_iter().chain(group.reads(&keys));
        let queued = queued.map(|line| (Request::Unchecked, line));
        return queued.chain([(Request::Transact(id), "EXEC".to_owned())]).collect();
    };
    // A command line is split at spaces, so the script has line breaks in their place.
    let source = script(group, &keys, id, change).replace(' ', "\n");
    vec![(Request::Transact(id), format!("EVAL {source} {} {}", keys.len(), keys.join(" ")))]
}

/// A SET or an MSET beside the accounts, or a read of the last MSET.
pub(super) fn draw_plain(transactions: &mut Transactions, rng: &mut Rng) -> (Request, String) {
    match (rng.below(4), transactions.last_batch()) {
        (0, _) => {
            let keys = transactions.keys(Group::Accounts);
            let key = rng.pick(&keys).expect("the accounts have keys");
            (Request::Unchecked, format!("SET {{{key}}}.neighbor 1"))
        }
        (1 | 2, Some(id)) => {
            (Request::ReadBatch(id), format!("MGET {}", transactions.batch_keys(id).join(" ")))
        }
        _ => {
            let id = transactions.begin_batch();
            (Request::Unchecked, format!("MSET {} 1", transactions.batch_keys(id).join(" 1 ")))
        }
    }
}

fn draw_change(group: Group, rng: &mut Rng) -> Change {
    let [party, other] = [PARTIES, PARTIES - 1].map(|end| 1 + rng.below(end as u64) as usize);
    match group {
        Group::Accounts => {
            let (to, amount) = ((party + other - 1) % PARTIES + 1, rng.one_of([30, 70, 100]));
            Change::Transfer { from: party, to, amount }
        }
        _ if rng.one_in(3) => Change::Acquire(party),
        _ => Change::Release(party),
    }
}

/// A script that returns the group's state, and then whether it has made the change.
fn script(group: Group, keys: &[String], id: TransactionId, change: Change) -> String {
    let call = |line: &String| format!("call('{}')", line.replace(' ', "','"));
    let reads = group.reads(keys).iter().map(call).collect::<Vec<_>>().join(",");
    let (condition, writes) = match change {
        Change::Transfer { from, to, amount } => (
            format!("(seen[{}] or 0)-{amount}>={BALANCE_MIN}", 2 + from),
            format!("{} {}", add(from, -amount), add(to, amount)),
        ),
        Change::Acquire(owner) => acquire(group, id, owner),
        Change::Release(owner) => release(group, owner),
    };
    format!(
        "local call,log,first,second,third=redis.call,unpack(KEYS) local seen={{{reads}}} \
         if not({condition}) then return {{seen,0}} end \
         {writes} call('RPUSH',log,{id}) return {{seen,1}}"
    )
}

fn add(account: usize, amount: i64) -> String {
    match account {
        1 => format!("call('INCRBY',first,{amount})"),
        2 => format!("call('HINCRBY',second,'balance',{amount})"),
        _ => format!("call('SET',third,(seen[5] or 0)+{amount})"),
    }
}

/// The condition and the writes with which an owner takes a lock.
fn acquire(group: Group, id: TransactionId, owner: usize) -> (String, String) {
    match group {
        Group::Mutex => (format!("call('SET',first,{owner},'NX')"), String::new()),
        Group::Reentrant => (
            format!(
                "call('EXISTS',first)==0 or \
                 tonumber(call('HGET',first,{owner}) or {REENTRIES_MAX})<{REENTRIES_MAX}"
            ),
            format!(
                "call('HINCRBY',first,{owner},1) call('PEXPIREAT',first,'{}')",
                deadline_ms(id)
            ),
        ),
        Group::Semaphore => (
            format!("call('SCARD',first)<{PERMITS} and call('SADD',first,{owner})==1"),
            String::new(),
        ),
        Group::RankedSemaphore => (
            format!("call('ZCARD',first)<{PERMITS} and call('ZADD',first,'NX',{id}+1,{owner})==1"),
            String::new(),
        ),
        // The first owner creates the token.
        Group::Token => {
            ("seen[1]==0 or call('LPOP',first)".to_owned(), format!("call('SET',second,{owner})"))
        }
        Group::Accounts => unreachable!("accounts are no lock"),
    }
}

/// The condition and the writes with which an owner gives a lock up.
fn release(group: Group, owner: usize) -> (String, String) {
    match group {
        Group::Mutex => (format!("call('DELIFEQ',first,{owner})==1"), String::new()),
        Group::Reentrant => (
            format!("call('HEXISTS',first,{owner})==1"),
            format!("if call('HINCRBY',first,{owner},-1)==0 then call('DEL',first) end"),
        ),
        Group::Semaphore => (format!("call('SREM',first,{owner})==1"), String::new()),
        Group::RankedSemaphore => (format!("call('ZREM',first,{owner})==1"), String::new()),
        Group::Token => (
            format!("call('GET',second)=='{owner}'"),
            "call('DEL',second) call('RPUSH',first,'token')".to_owned(),
        ),
        Group::Accounts => unreachable!("accounts are no lock"),
    }
}
