//! Runs random JSON commands, and compares their replies and results with a plain ordered tree.

use std::fmt;

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use trefoil_clock::Origin;

use super::tests::run;
use crate::testing::Server;

#[derive(Clone, PartialEq, Debug)]
enum Tree {
    Null,
    Boolean(bool),
    Integer(i64),
    Text(String),
    Array(Vec<Tree>),
    Object(Vec<(&'static str, Tree)>),
}

impl fmt::Display for Tree {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tree::Null => write!(out, "null"),
            Tree::Boolean(boolean) => write!(out, "{boolean}"),
            Tree::Integer(integer) => write!(out, "{integer}"),
            Tree::Text(text) => write!(out, "{text:?}"),
            Tree::Array(items) => write!(out, "[{}]", join(items.iter(), ",")),
            Tree::Object(members) => {
                let members = members.iter().map(|(name, value)| format!("{name:?}:{value}"));
                write!(out, "{{{}}}", join(members, ","))
            }
        }
    }
}

fn join(parts: impl Iterator<Item = impl ToString>, by: &str) -> String {
    parts.map(|part| part.to_string()).collect::<Vec<_>>().join(by)
}

impl Tree {
    fn children(&mut self) -> Vec<(String, &mut Tree)> {
        match self {
            Tree::Array(items) => (0..).map(|at| format!("[{at}]")).zip(items).collect(),
            Tree::Object(members) => {
                members.iter_mut().map(|(name, value)| (format!("[{name:?}]"), value)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The member with this name, which is added if it is missing.
    fn member(&mut self, name: &'static str) -> Option<&mut Tree> {
        let Tree::Object(members) = self else { return None };
        if members.iter().all(|(it, _)| *it != name) {
            members.push((name, Tree::Null));
        }
        members.iter_mut().find(|(it, _)| *it == name).map(|(_, value)| value)
    }

    fn merge(&mut self, patch: &Tree) {
        let Tree::Object(patch) = patch else { return patch.clone_into(self) };
        if !matches!(self, Tree::Object(_)) {
            *self = Tree::Object(Vec::new());
        }
        for (name, value) in patch {
            match (&mut *self, value) {
                (Tree::Object(members), Tree::Null) => members.retain(|(it, _)| it != name),
                (object, _) => object.member(name).expect("an object").merge(value),
            }
        }
    }
}

const NAMES: [&str; 5] = ["a", "b", "c", "d\"", "é\\"];

struct Draw {
    random: Xoshiro256PlusPlus,
    /// The length of long strings, which decides whether containers are indexed.
    long: usize,
}

impl Draw {
    fn below(&mut self, end: usize) -> usize {
        (self.random.next_u64() % end as u64) as usize
    }

    fn tree(&mut self, depth: usize) -> Tree {
        match self.below(if depth == 0 { 5 } else { 10 }) {
            0 => Tree::Null,
            1 => Tree::Boolean(self.below(2) == 0),
            2 | 3 => Tree::Integer(self.below(5) as i64 - 1),
            4 => Tree::Text("\"é".repeat([0, 1, self.long][self.below(3)])),
            5..=7 => Tree::Array((0..self.below(6)).map(|_| self.tree(depth - 1)).collect()),
            _ => {
                let mut object = Tree::Object(Vec::new());
                for _ in 0..self.below(6) {
                    let value = self.tree(depth - 1);
                    *object.member(NAMES[self.below(5)]).expect("an object") = value;
                }
                object
            }
        }
    }

    /// A value and its path.
    fn place<'t>(&mut self, tree: &'t mut Tree, path: String) -> (String, &'t mut Tree) {
        let count = tree.children().len();
        if count == 0 || self.below(if path == "$" { 20 } else { 2 }) == 0 {
            return (path, tree);
        }
        let (step, child) = tree.children().swap_remove(self.below(count));
        self.place(child, path + &step)
    }
}

/// A command that has a result for each match.
struct Operation {
    name: &'static str,
    value: Tree,
    from: i64,
    to: i64,
}

impl Operation {
    fn arguments(&self) -> String {
        let Operation { value, from, to, .. } = self;
        match self.name {
            "ARRAPPEND" => format!(" {value} 7"),
            "ARRINSERT" => format!(" 0 {value} 7"),
            "ARRPOP" | "NUMINCRBY" | "NUMMULTBY" => format!(" {from}"),
            "ARRTRIM" => format!(" {} {}", from.abs(), to.abs()),
            "STRAPPEND" => " \"\\\\x\"".into(),
            _ => String::new(),
        }
    }

    /// `None` means that the target has the wrong type.
    fn apply(&self, target: &mut Tree) -> Option<String> {
        let (from, added) = (self.from, [self.value.clone(), Tree::Integer(7)]);
        match (self.name, &mut *target) {
            ("ARRAPPEND", Tree::Array(items)) => items.extend(added),
            ("ARRINSERT", Tree::Array(items)) => drop(items.splice(..0, added)),
            ("ARRTRIM", Tree::Array(items)) => {
                items.truncate(self.to.unsigned_abs() as usize + 1);
                items.drain(..items.len().min(from.unsigned_abs() as usize));
            }
            ("ARRPOP", Tree::Array(items)) if !items.is_empty() => {
                let len = items.len() as i64;
                let at = if from < 0 { len + from } else { from }.clamp(0, len - 1);
                return Some(items.remove(at as usize).to_string());
            }
            ("NUMINCRBY", Tree::Integer(integer)) => *integer += from,
            ("NUMMULTBY", Tree::Integer(integer)) => *integer *= from,
            ("TOGGLE", Tree::Boolean(boolean)) => *boolean ^= true,
            ("STRAPPEND", Tree::Text(text)) => text.push_str("\\x"),
            ("ARRLEN", Tree::Array(_)) | ("OBJLEN", Tree::Object(_)) => {}
            _ => return None,
        }
        Some(match target {
            Tree::Integer(integer) => integer.to_string(),
            Tree::Boolean(boolean) => format!(":{}", u8::from(*boolean)),
            Tree::Text(text) => format!(":{}", text.len()),
            container => format!(":{}", container.children().len()),
        })
    }
}

/// Applies an operation to one value or to all its children, and returns the command and its reply.
fn update(draw: &mut Draw, path: &str, target: &mut Tree) -> (String, String) {
    let arrays = ["ARRAPPEND", "ARRINSERT", "ARRPOP", "ARRTRIM", "ARRLEN"];
    let others = ["NUMINCRBY", "NUMMULTBY", "TOGGLE", "STRAPPEND", "OBJLEN"];
    let name = [arrays, others][draw.below(2)][draw.below(5)];
    let (from, to) = (draw.below(6) as i64 - 2, draw.below(6) as i64);
    let operation = Operation { name, value: draw.tree(2), from, to };
    let (wildcard, results): (_, Vec<_>) = match draw.below(2) {
        0 => ("", vec![operation.apply(target)]),
        _ => (".*", target.children().into_iter().map(|(_, it)| operation.apply(it)).collect()),
    };
    let (header, or) = (format!("*{}", results.len()), |null: &'static str| {
        results.iter().map(move |result| result.as_deref().unwrap_or(null))
    });
    let reply = match name.starts_with("NUM") {
        true => format!("[{}]", join(or("null"), ",")),
        false => join([header.as_str()].into_iter().chain(or("$-1")), " "),
    };
    (format!("JSON.{name} k {path}{wildcard}{}", operation.arguments()), reply)
}

/// Sets a value or one of its members, and returns the path and the value.
fn write(draw: &mut Draw, root: &mut Tree) -> String {
    let ((path, target), value, name) =
        (draw.place(root, "$".into()), draw.tree(3), NAMES[draw.below(5)]);
    let (path, target) = match target {
        Tree::Object(_) => (format!("{path}[{name:?}]"), target.member(name).expect("an object")),
        _ => (path, target),
    };
    *target = value;
    format!("k {path} {target}")
}

/// Changes the model, and returns the command that does the same and its reply.
fn step(draw: &mut Draw, root: &mut Tree) -> (String, String) {
    let choice = draw.below(12);
    if choice < 3 {
        let triplets = join((0..=choice * 2).map(|_| write(draw, root)), " ");
        return (format!("JSON.{} {triplets}", ["SET", "MSET"][choice.min(1)]), "+OK".into());
    }
    let (path, target) = draw.place(root, "$".into());
    let count = target.children().len();
    match (choice, target) {
        (3, target) => {
            let patch = draw.tree(3);
            target.merge(&patch);
            (format!("JSON.MERGE k {path} {patch}"), "+OK".into())
        }
        (4, Tree::Array(items)) if count > 1 => {
            let mut index = 0..;
            items.retain(|_| index.next().is_some_and(|index| index % 2 == 0));
            (format!("JSON.DEL k {path}[1::2]"), format!(":{}", count / 2))
        }
        (4, Tree::Object(members)) if count > 1 => {
            let (name, _) = members.remove(draw.below(count));
            (format!("JSON.DEL k {path}[{name:?}]"), ":1".into())
        }
        (5, target) if count > 0 && path != "$" => {
            let is_array = matches!(target, Tree::Array(_));
            *target = if is_array { Tree::Array(Vec::new()) } else { Tree::Object(Vec::new()) };
            (format!("JSON.CLEAR k {path}"), ":1".into())
        }
        (_, target) => update(draw, &path, target),
    }
}

fn compare_with_model(is_merged: bool) {
    let (mut server, mut largest) = (Server::new(), 0);
    if is_merged {
        server.keyspace = Server::new().keyspace.with_crdt(Origin(1));
    }
    for seed in 0..100 {
        let random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut draw = Draw { random, long: [2, 400, 3000][seed as usize % 3] };
        let mut model = Tree::Object(NAMES.map(|name| (name, draw.tree(3))).into());
        assert_eq!(run(&mut server, &format!("JSON.SET k $ {model}")), "+OK");
        for nth in 0..100 {
            let (command, reply) = step(&mut draw, &mut model);
            let (text, context) =
                (model.to_string(), format!("seed {seed}, step {nth}: {command:.300}"));
            assert_eq!(run(&mut server, &command), reply, "{context}");
            assert_eq!(run(&mut server, "JSON.GET k"), text, "{context}");
            largest = largest.max(text.len());
        }
    }
    assert!(largest > 20_000, "no document was large enough for an index");
}

#[test]
fn commands_agree_with_a_model_under_one_leader() {
    compare_with_model(false);
}

#[test]
fn commands_agree_with_a_model_in_a_merged_keyspace() {
    compare_with_model(true);
}

#[test]
fn a_merged_keyspace_keeps_a_root_that_loses_its_last_child() {
    let mut server = Server::new();
    server.keyspace = server.keyspace.with_crdt(Origin(1));
    server.check(&[
        ("JSON.SET k $ [1]", "+OK"),
        ("JSON.DEL k $[0]", ":1"),
        ("JSON.GET k", "$2 []"),
    ]);
}

#[test]
fn a_patch_gives_the_same_new_value_whether_it_is_split_or_not() {
    let wide =
        format!(r#"{{{},"z":null}}"#, join((0..40_000).map(|it| format!(r#""{it}":0"#)), ","));
    let mut draw = Draw { random: Xoshiro256PlusPlus::seed_from_u64(1), long: 2 };
    let patches = (0..100).map(|_| draw.tree(4).to_string());
    let (mut plain, mut merged) = (Server::new(), Server::new());
    merged.keyspace = merged.keyspace.with_crdt(Origin(1));
    for patch in patches.chain([wide]) {
        let merges =
            ["$", "$.new", "$.n"].map(|at| format!(r#"JSON.MERGE k {at} {{"p":{patch},"n":1}}"#));
        for line in ["DEL k", &merges[0], &merges[1], &merges[2], "JSON.GET k"] {
            assert_eq!(run(&mut merged, line), run(&mut plain, line), "{line:.300}");
        }
    }
    assert!(merged.keyspace.memory() < 10 << 20, "the wide objects were split");
}
