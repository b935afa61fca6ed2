//! Orders the unanswered operations of a key where that rules out no linearization.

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

/// The unanswered pushes that alone can explain the reply of a pop, each with that pop. There are
/// none if other commands can add or reorder values.
fn popped_pushes<'a>(operations: &[&'a Operation]) -> Vec<(u32, &'a Operation)> {
    let mut only_push: HashMap<&str, Option<u32>> = HashMap::new();
    for (index, operation) in (0..).zip(operations) {
        match &operation.action {
            Action::Push(value) => {
                let push = operation.reply().is_none().then_some(index);
                only_push.entry(value).and_modify(|it| *it = None).or_insert(push);
            }
            Action::Pop | Action::Get | Action::Delete => {}
            _ => return Vec::new(),
        }
    }
    let with_push = |&pop: &&'a Operation| match (&pop.action, pop.reply()?) {
        (Action::Pop, Reply::Value(Some(value))) => Some((only_push.remove(&**value)??, pop)),
        _ => None,
    };
    operations.iter().filter_map(with_push).collect()
}
