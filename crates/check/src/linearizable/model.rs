//! The sequential specification: how a key behaves when operations run one at a time.

use std::rc::Rc;

use crate::history::{Action, PRESENT, Reply};

/// A key's value, or `None` if the key does not exist.
pub(super) type Value = Option<Rc<str>>;

/// Applies `action` to `value` and returns the resulting value, or `None` if the action cannot
/// produce `reply` from that value. A `reply` of `None` matches any reply.
pub(super) fn step(value: &Value, action: &Action, reply: Option<&Reply>) -> Option<Value> {
    let (next, answer) = match action {
        Action::Set(new) => (Some(Rc::from(new.as_str())), Reply::Done),
        Action::Get => {
            let fits = match reply {
                None => true,
                Some(Reply::Value(read)) => read.as_deref() == value.as_deref(),
                Some(_) => false,
            };
            return fits.then(|| value.clone());
        }
        Action::Delete => (None, Reply::Number(i64::from(value.is_some()))),
        Action::SetIfAbsent(new) if value.is_none() => {
            (Some(Rc::from(new.as_str())), Reply::Number(1))
        }
        Action::DeleteIfEqual(old) if value.as_deref() == Some(old) => (None, Reply::Number(1)),
        Action::SetIfAbsent(_) | Action::DeleteIfEqual(_) => (value.clone(), Reply::Number(0)),
        Action::Add(amount) => {
            let now: i64 = value.as_deref().unwrap_or("0").parse().ok()?;
            let sum = now.checked_add(*amount)?;
            (Some(Rc::from(sum.to_string())), Reply::Number(sum))
        }
        Action::Append(more) => {
            let text = format!("{}{more}", value.as_deref().unwrap_or(""));
            let length = i64::try_from(text.len()).ok()?;
            (Some(Rc::from(text)), Reply::Number(length))
        }
        Action::Insert => (Some(Rc::from(PRESENT)), Reply::Number(i64::from(value.is_none()))),
        Action::Push(new) => {
            let queue = value.as_deref().map_or(new.clone(), |queue| format!("{queue} {new}"));
            let length = i64::try_from(queue.split(' ').count()).ok()?;
            // Histories of leaderless pushes omit the length, which ignores concurrent pushes.
            let answer =
                if reply == Some(&Reply::Done) { Reply::Done } else { Reply::Number(length) };
            (Some(Rc::from(queue)), answer)
        }
        Action::Pop | Action::Rotate => {
            let queue = value.as_deref().map(|queue| queue.split_once(' ').unwrap_or((queue, "")));
            let (first, rest) = queue.unzip();
            let rest = rest.filter(|rest| !rest.is_empty());
            let next = match (action, rest) {
                (Action::Rotate, None) => value.clone(),
                (Action::Rotate, Some(rest)) => {
                    first.map(|first| Rc::from(format!("{rest} {first}")))
                }
                _ => rest.map(Rc::from),
            };
            (next, Reply::Value(first.map(str::to_owned)))
        }
    };
    reply.is_none_or(|reply| *reply == answer).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Value {
        Some(Rc::from(text))
    }

    #[test]
    fn actions_return_the_replies_of_their_commands() {
        assert_eq!(step(&None, &Action::Get, Some(&Reply::Value(None))), Some(None));
        assert_eq!(step(&value("a"), &Action::Get, Some(&Reply::Value(None))), None);
        assert_eq!(step(&None, &Action::Delete, Some(&Reply::Number(1))), None);
        assert_eq!(step(&value("a"), &Action::Delete, Some(&Reply::Number(1))), Some(None));
        assert_eq!(step(&value("4"), &Action::Add(2), Some(&Reply::Number(6))), Some(value("6")));
        assert_eq!(step(&value("a"), &Action::Add(2), None), None);
        let appended = step(&value("a"), &Action::Append("bc".into()), Some(&Reply::Number(3)));
        assert_eq!(appended, Some(value("abc")));
    }

    #[test]
    fn a_member_is_added_once_and_a_queue_gives_its_values_in_order() {
        assert_eq!(step(&None, &Action::Insert, Some(&Reply::Number(1))), Some(value(PRESENT)));
        assert_eq!(step(&value(PRESENT), &Action::Insert, Some(&Reply::Number(1))), None);
        let push = |queue: &Value, new: &str, length| {
            step(queue, &Action::Push(new.into()), Some(&Reply::Number(length)))
        };
        assert_eq!(push(&None, "a", 1), Some(value("a")));
        assert_eq!(push(&value("a b"), "c", 3), Some(value("a b c")));
        let first = |text: &str| Some(Reply::Value(Some(text.to_owned())));
        assert_eq!(step(&value("a b"), &Action::Pop, first("a").as_ref()), Some(value("b")));
        assert_eq!(step(&value("a b"), &Action::Pop, first("b").as_ref()), None);
        assert_eq!(step(&value("a"), &Action::Pop, first("a").as_ref()), Some(None));
        assert_eq!(step(&None, &Action::Pop, Some(&Reply::Value(None))), Some(None));
        assert_eq!(step(&value("a b"), &Action::Rotate, first("a").as_ref()), Some(value("b a")));
        assert_eq!(step(&value("a"), &Action::Rotate, first("a").as_ref()), Some(value("a")));
        assert_eq!(step(&None, &Action::Rotate, Some(&Reply::Value(None))), Some(None));
    }
}
