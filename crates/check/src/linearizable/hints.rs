//! What the replies reveal about the order of a key's unanswered operations. A search that follows
//! these hints still finds a linearization if there is one.

use std::collections::HashMap;

use crate::history::{Action, Operation, Reply};

/// Finds, for each unanswered operation, another one that can be taken to precede it.
pub(super) fn predecessors(operations: &[&Operation]) -> Vec<Option<u32>> {
    let mut predecessors = twins(operations);
    let pushes = popped_pushes(operations);
    for &(push, pop) in &pushes {
        // A queue returns its values in the order of their pushes.
        let earlier = pushes.iter().filter(|(_, it)| it.returned_us() < Some(pop.invoked_us));
        predecessors[push as usize] = earlier.max_by_key(|(_, it)| it.invoked_us).map(|it| it.0);
    }
    predecessors
}

/// Finds, for each unanswered operation, the previous unanswered one with an equal action. The two
/// are interchangeable.
fn twins(operations: &[&Operation]) -> Vec<Option<u32>> {
    let mut last: HashMap<&Action, u32> = HashMap::new();
    let mut twins = Vec::with_capacity(operations.len());
    for (index, operation) in (0..).zip(operations) {
        let unanswered = operation.reply().is_none();
        twins.push(if unanswered { last.insert(&operation.action, index) } else { None });
    }
    twins
}

/// For a value that a read of a queue has shown, the value that was pushed directly after it.
pub(super) fn successors<'a>(operations: &[&'a Operation]) -> HashMap<&'a str, &'a str> {
    let pushes = only_pushes(operations);
    let reads = operations.iter().filter(|it| it.action == Action::Get).filter_map(|it| shown(it));
    let pairs = reads.flat_map(|queue| queue.split(' ').zip(queue.split(' ').skip(1)));
    pairs.filter(|(value, _)| pushes.contains_key(value)).collect()
}

/// The unanswered pushes that alone can explain the reply of a pop, each with that pop.
fn popped_pushes<'a>(operations: &[&'a Operation]) -> Vec<(u32, &'a Operation)> {
    let mut pushes = only_pushes(operations);
    pushes.retain(|_, push| operations[*push as usize].reply().is_none());
    let pops = operations.iter().filter(|it| it.action == Action::Pop);
    pops.filter_map(|&pop| Some((pushes.remove(shown(pop)?)?, pop))).collect()
}

/// The push of each value that has only one. There are none if other commands can add or reorder
/// values.
fn only_pushes<'a>(operations: &[&'a Operation]) -> HashMap<&'a str, u32> {
    let mut pushes: HashMap<&str, Option<u32>> = HashMap::new();
    for (index, operation) in (0..).zip(operations) {
        match &operation.action {
            Action::Push(value) => {
                pushes.entry(value).and_modify(|it| *it = None).or_insert(Some(index));
            }
            Action::Pop | Action::Get | Action::Delete => {}
            _ => return HashMap::new(),
        }
    }
    pushes.into_iter().filter_map(|(value, push)| Some((value, push?))).collect()
}

fn shown(operation: &Operation) -> Option<&str> {
    match operation.reply()? {
        Reply::Value(value) => value.as_deref(),
        _ => None,
    }
}
