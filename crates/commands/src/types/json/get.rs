//! JSON.GET and JSON.MGET.

use std::borrow::Cow;
use std::collections::BTreeSet;

use trefoil_json::{Path, Style, Text, Value};
use trefoil_store::types::json::Node;
use trefoil_wire::resp::Reply;

use super::reply::{self, Format, no_path};
use super::work::{Outcome, PARSED_PER_UNIT, Work, metered};
use super::{KEY, OPTIONAL_PATH, PATH, READING};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::properties::Traits;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const GET: Command<DataHandler> = Command::new(
    Spec {
        name: "json.get",
        summary: "Returns the values at one or more paths as JSON text.",
        args: &[
            KEY,
            Arg::optional("indent", "INDENT", ArgKind::String),
            Arg::optional("newline", "NEWLINE", ArgKind::String),
            Arg::optional("space", "SPACE", ArgKind::String),
            Arg { multiple: true, ..OPTIONAL_PATH },
        ],
        ..READING
    },
    |call| metered(call, get),
);

/// The arguments of JSON.GET.
struct Request<'c> {
    style: Style<'c>,
    format: Format,
    /// Kept apart from the others, so that the usual call allocates nothing.
    first: Path<'c>,
    others: Vec<Path<'c>>,
}

impl<'c> Request<'c> {
    fn parse(call: &Call<'c, '_>, work: &mut Work) -> Outcome<Request<'c>> {
        let (mut style, mut format) = (Style::default(), Format::Text);
        let (mut first, mut others, mut rest) = (None, Vec::new(), 2..call.len());
        while let Some(at) = rest.next() {
            let mut operand = || rest.next().ok_or(CommandError::WrongArity("json.get"));
            match at {
                _ if call.is(at, "INDENT") => style.indent = call.arg(operand()?),
                _ if call.is(at, "NEWLINE") => style.newline = call.arg(operand()?),
                _ if call.is(at, "SPACE") => style.space = call.arg(operand()?),
                _ if call.is(at, "FORMAT") => format = Format::parse(call, operand()?, "STRING")?,
                // Replies never escape more than JSON requires.
                _ if call.is(at, "NOESCAPE") => {}
                _ if first.is_none() => first = Some(work.path(call.arg(at))?),
                _ => {
                    work.budget.keep(size_of::<Path<'_>>())?;
                    others.push(work.path(call.arg(at))?);
                }
            }
        }
        Ok(Request { style, format, first: first.map_or_else(|| work.path(b"."), Ok)?, others })
    }

    fn paths(&self) -> impl Iterator<Item = &Path<'c>> {
        std::iter::once(&self.first).chain(&self.others)
    }
}

fn get(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, request) = (call.key(1), Request::parse(call, work)?);
    let Some(root) = work.read(call.txn, &key)? else {
        call.out.null();
        return Ok(());
    };
    if request.format != Format::Text {
        return expanded(&mut call.out, root, &request, work);
    }
    let (path, style) = (&request.first, request.style);
    let text = match request.others[..] {
        [] if !path.is_legacy() && style.is_compact() => {
            if path.is_root() {
                return reply_array(&mut call.out, &[text_of(root, work)?]);
            }
            return reply_array(&mut call.out, &texts_at(root, path, work)?);
        }
        [] => text_at(root, path, path.is_legacy(), work)?.ok_or_else(|| no_path(path, ""))?,
        _ => by_path(root, &request, work)?.into(),
    };
    declare_style(&text, style, work)?;
    reply::styled(&mut call.out, &text, style)
}

/// Declares what a style adds to a text.
fn declare_style(text: &str, style: Style<'_>, work: &mut Work) -> Outcome {
    if style.is_compact() {
        return Ok(());
    }
    work.declare(2 * text.len() / PARSED_PER_UNIT)?;
    let added = style.len_of(text) - text.len();
    work.reply(added)?;
    work.declare(added / PARSED_PER_UNIT)
}

/// The first match, or else an array of all matches.
fn text_at<'a>(
    root: Node<'a>,
    path: &Path<'_>,
    only_first: bool,
    work: &mut Work,
) -> Outcome<Option<Cow<'a, str>>> {
    if only_first {
        let value = match path.is_root() {
            true => Some(root),
            false => path.values(root, 1, &mut work.budget)?.pop(),
        };
        return value.map(|value| text_of(value, work)).transpose();
    }
    let texts = texts_at(root, path, work)?;
    let len = array_of(&texts).map(str::len).sum();
    work.budget.allocate(len)?;
    let mut text = String::with_capacity(len);
    text.extend(array_of(&texts));
    Ok(Some(text.into()))
}

/// The text of a value that the reply will contain.
fn text_of<'a>(value: Node<'a>, work: &mut Work) -> Outcome<Cow<'a, str>> {
    work.reply(value.size())?;
    work.budget.allocate(value.memory_for_text())?;
    Ok(value.text())
}

/// Like [`text_of`], for all matches.
fn texts_at<'a>(root: Node<'a>, path: &Path<'_>, work: &mut Work) -> Outcome<Vec<Cow<'a, str>>> {
    let values = path.values(root, usize::MAX, &mut work.budget)?;
    work.reply(values.iter().map(|value| value.size() + 1).sum::<usize>() + 1)?;
    work.budget.allocate(values.iter().map(|value| value.memory_for_text()).sum())?;
    Ok(values.into_iter().map(Value::text).collect())
}

/// The pieces of a JSON array.
fn array_of<'t>(items: &'t [Cow<'_, str>]) -> impl Iterator<Item = &'t str> {
    let items = items.iter().flat_map(|item| [",", &**item]).skip(1);
    std::iter::once("[").chain(items).chain(["]"])
}

fn reply_array(out: &mut Reply<'_>, items: &[Cow<'_, str>]) -> Outcome {
    reply::in_pieces(out, array_of(items).map(str::len).sum(), |write| {
        array_of(items).for_each(|piece| write(piece.as_bytes()));
    })
}

/// An object with a member for each distinct path. One JSONPath gives all of them that dialect.
fn by_path(root: Node<'_>, request: &Request<'_>, work: &mut Work) -> Outcome<String> {
    let is_legacy = request.paths().all(Path::is_legacy);
    let (mut pieces, mut seen) = (Vec::<Cow<'_, str>>::new(), BTreeSet::new());
    for path in request.paths().filter(|path| seen.insert(path.as_str())) {
        let text = text_at(root, path, is_legacy, work)?;
        let text = text.ok_or_else(|| no_path(path.as_str(), ""))?;
        work.budget.allocate(text.len())?;
        let before = if pieces.is_empty() { "{" } else { "," };
        let name = [before, Text::of_string(path.as_str()).as_str(), ":"].concat();
        pieces.extend([name.into(), text]);
    }
    pieces.push("}".into());
    Ok(pieces.concat())
}

/// Replies with an array of matches for each path.
fn expanded(
    out: &mut Reply<'_>,
    root: Node<'_>,
    request: &Request<'_>,
    work: &mut Work,
) -> Outcome {
    let mut matches = Vec::new();
    for path in request.paths() {
        let values = path.values(root, usize::MAX, &mut work.budget)?;
        for value in &values {
            work.expand(*value)?;
            if request.format == Format::Scalars {
                declare_style(&value.text(), request.style, work)?;
            }
        }
        matches.push(values);
    }
    out.array(matches.len());
    for values in matches {
        out.array(values.len());
        values.into_iter().try_for_each(|it| request.format.write(out, it, request.style))?;
    }
    Ok(())
}

pub(super) const MGET: Command<DataHandler> = Command::new(
    Spec {
        name: "json.mget",
        arity: -3,
        keys: &[KeySpec::up_to(1, 2, Access::Read)],
        summary: "Returns the values at one path in several keys.",
        args: &[Arg::several("key", ArgKind::Key(0)), PATH],
        traits: Traits::SPLITS_BY_SHARD,
        ..READING
    },
    |call| metered(call, mget),
);

fn mget(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (path, mut texts) = (work.path(call.arg(call.len() - 1))?, Vec::new());
    let mut seen = BTreeSet::new();
    for at in 1..call.len() - 1 {
        let (key, budget) = (call.key(at), work.budget.left());
        // A key of another type counts as missing, as in MGET.
        let is_repeated = !seen.insert(call.arg(at));
        let root = work.read(call.txn, &key).unwrap_or(None);
        if is_repeated {
            // A document adds to the budget only once.
            work.budget.set_left(budget);
        }
        let text = match root {
            Some(root) => text_at(root, &path, path.is_legacy(), work)?,
            None => None,
        };
        if let Some(Cow::Borrowed(text)) = text {
            work.budget.allocate(text.len())?;
        }
        texts.push(text.map(Cow::into_owned));
    }
    call.out.array(texts.len());
    call.out.buf.reserve(texts.iter().map(|it| 32 + it.as_ref().map_or(0, String::len)).sum());
    for text in texts {
        match text {
            Some(text) => call.out.bulk(text.as_bytes()),
            None => call.out.null(),
        }
        call.out.buf.check_len()?;
    }
    Ok(())
}
