//! A recursive descent parser for paths.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use super::pattern::{Matcher, Pattern, PatternError};
use super::syntax::{Condition, Operand, Operator, PathError, Query, Segment, Selector, Slice};
use crate::{Budget, Name, Packed, Text, Value};

/// Quoted member names do not count, so that every member has a path.
const BYTES_MAX: usize = 64 << 10;
/// Selectors and operands together.
const SELECTORS_MAX: usize = 1024;
const PATTERNS_MAX: usize = 16;
/// Filters, parentheses, functions and negations inside each other.
const NESTING_MAX: usize = 32;
/// The characters that an error shows on each side of its position.
const EXCERPT_MAX: usize = 64;

const OPERATORS: [(&str, Operator); 6] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

type Parsed<T> = Result<T, PathError>;

/// Parses a whole path other than the root.
pub(super) fn segments<'p>(
    text: &'p str,
    is_legacy: bool,
    budget: &mut Budget,
) -> Parsed<Vec<Segment<'p>>> {
    let at = usize::from(!is_legacy);
    let mut parser =
        Parser { text, at, budget, quoted: 0, selectors: 0, patterns: 0, calls: 0, nesting: 0 };
    let mut segments = Vec::new();
    if is_legacy && !text.starts_with('.') {
        segments.push(parser.segment(false)?);
    }
    parser.segments(&mut segments)?;
    parser.check_len()?;
    if parser.at < text.len() { Err(parser.expected("'.', '..', '['")) } else { Ok(segments) }
}

struct Parser<'p, 'b> {
    text: &'p str,
    at: usize,
    budget: &'b mut Budget,
    /// The bytes of quoted member names so far.
    quoted: usize,
    selectors: usize,
    patterns: usize,
    calls: usize,
    nesting: usize,
}

fn check(count: usize, max: usize, unit: &'static str) -> Parsed<()> {
    if count > max { Err(PathError::Limit(max, unit)) } else { Ok(()) }
}

impl<'p> Parser<'p, '_> {
    fn expected(&self, expected: &'static str) -> PathError {
        let (before, after) = self.text.split_at(self.at);
        let start = before.char_indices().rev().take(EXCERPT_MAX).last().map_or(0, |(at, _)| at);
        let (before, after) = (&before[start..], after.chars().take(EXCERPT_MAX));
        let excerpt = match after.collect::<String>() {
            after if after.is_empty() => format!("{before} <<<<----"),
            after => format!("{before} ---->>>> {after}"),
        };
        PathError::Syntax { position: self.at, excerpt, expected }
    }

    fn check_len(&self) -> Parsed<()> {
        check(self.at - self.quoted, BYTES_MAX, "bytes")
    }

    /// Counts a selector or an operand.
    fn count(&mut self) -> Parsed<()> {
        self.selectors += 1;
        self.budget.keep(size_of::<Segment<'_>>() + size_of::<Selector<'_>>())?;
        self.check_len()?;
        check(self.selectors, SELECTORS_MAX, "selectors")
    }

    fn take_while(&mut self, is_taken: impl Fn(char) -> bool) -> &'p str {
        let rest = &self.text[self.at..];
        let len = rest.find(|it| !is_taken(it)).unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    /// Skips whitespace, and returns the text after it.
    fn rest(&mut self) -> &'p str {
        self.take_while(|it| it.is_ascii_whitespace());
        &self.text[self.at..]
    }

    /// Skips `token` if it comes next.
    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token);
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn segments(&mut self, segments: &mut Vec<Segment<'p>>) -> Parsed<()> {
        loop {
            let descends = self.eat("..");
            if !descends && !self.eat(".") && !self.rest().starts_with('[') {
                return Ok(());
            }
            segments.push(self.segment(descends)?);
        }
    }

    /// The part of a segment after its dots.
    fn segment(&mut self, descends: bool) -> Parsed<Segment<'p>> {
        if !self.eat("[") {
            self.count()?;
            let selector = if self.eat("*") { Selector::Wildcard } else { self.bare_name()? };
            return Ok(Segment { descends, selectors: vec![selector] });
        }
        let mut selectors = vec![self.selector()?];
        while self.eat(",") {
            selectors.push(self.selector()?);
        }
        if self.eat("]") {
            Ok(Segment { descends, selectors })
        } else {
            Err(self.expected("',', ']'"))
        }
    }

    fn bare_name(&mut self) -> Parsed<Selector<'p>> {
        let in_filter = self.nesting > 0;
        let name = self.take_while(|it| match it {
            '\0'..=' ' | '.' | '[' | ']' | '*' | '\'' | '"' | '(' | ')' | ',' => false,
            '=' | '!' | '<' | '>' | '&' | '|' => !in_filter,
            _ => true,
        });
        match name {
            "" => Err(self.expected("<string>, '*', '['")),
            name => Ok(Selector::Name(Name::new(name))),
        }
    }

    /// One selector in brackets.
    fn selector(&mut self) -> Parsed<Selector<'p>> {
        self.count()?;
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            let calls = self.calls;
            let condition = Box::new(self.nested(Self::disjunction)?);
            return Ok(Selector::Filter { condition, tests_scalars: self.calls == calls });
        }
        let from = self.at;
        if let Some(name) = self.string()? {
            self.quoted += self.at - from;
            return Ok(Selector::Name(match name {
                Cow::Borrowed(name) => Name::new(name),
                Cow::Owned(name) => Name::new(&name).into_owned(),
            }));
        }
        let start = self.integer()?;
        if !self.eat(":") {
            let expected = || self.expected("<number>, a quoted name, ':', '*', '?'");
            return start.map(Selector::Index).ok_or_else(expected);
        }
        let end = self.integer()?;
        match if self.eat(":") { self.integer()? } else { None } {
            Some(0) => Err(self.expected("a step other than 0")),
            step => Ok(Selector::Slice(Slice { start, end, step: step.unwrap_or(1) })),
        }
    }

    fn integer(&mut self) -> Parsed<Option<i64>> {
        self.rest();
        match self.take_while(|it| it.is_ascii_digit() || it == '-') {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| {
                self.at -= digits.len();
                self.expected("an integer of 64 bits")
            }),
        }
    }

    /// A string in single or double quotes, if one comes next.
    fn string(&mut self) -> Parsed<Option<Cow<'p, str>>> {
        let Some(quote @ ('"' | '\'')) = self.rest().chars().next() else { return Ok(None) };
        self.at += 1;
        let is_plain = |it| it != quote && it != '\\';
        let mut string = Cow::Borrowed(self.take_while(is_plain));
        while self.text[self.at..].starts_with('\\') {
            let (character, len) = escape(&self.text[self.at..]);
            self.at += len;
            string.to_mut().push(character);
            string.to_mut().push_str(self.take_while(is_plain));
        }
        if self.at == self.text.len() {
            return Err(self.expected("a closing quote"));
        }
        self.at += 1;
        Ok(Some(string))
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.nesting += 1;
        check(self.nesting, NESTING_MAX, "levels in a filter")?;
        let inner = parse(self)?;
        self.nesting -= 1;
        Ok(inner)
    }

    fn disjunction(&mut self) -> Parsed<Condition<'p>> {
        let mut any = vec![self.conjunction()?];
        while self.eat("||") {
            any.push(self.conjunction()?);
        }
        Ok(if any.len() == 1 { any.remove(0) } else { Condition::Any(any) })
    }

    fn conjunction(&mut self) -> Parsed<Condition<'p>> {
        let mut all = vec![self.test()?];
        while self.eat("&&") {
            all.push(self.test()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Condition::All(all) })
    }

    fn test(&mut self) -> Parsed<Condition<'p>> {
        if self.eat("!") {
            return Ok(Condition::Not(Box::new(self.nested(Self::test)?)));
        }
        if self.eat("(") {
            let inner = self.nested(Self::disjunction)?;
            return if self.eat(")") { Ok(inner) } else { Err(self.expected("an operator, ')'")) };
        }
        for (call, matcher) in [("match(", Matcher::Match), ("search(", Matcher::Search)] {
            if self.eat(call) {
                let subject = self.value_argument()?;
                if !self.eat(",") {
                    return Err(self.expected("','"));
                }
                let source = self.last_argument(Self::value_argument)?;
                return self.pattern(subject, matcher, source);
            }
        }
        let left = self.operand()?;
        if self.eat("=~") {
            let source = self.operand()?;
            return self.pattern(left, Matcher::Operator, source);
        }
        match (OPERATORS.iter().find(|(token, _)| self.eat(token)), left) {
            (Some((_, operator)), left) => Ok(Condition::Compare(left, *operator, self.operand()?)),
            (None, Operand::Query(query)) => Ok(Condition::Exists(query)),
            (None, Operand::Literal(literal)) => {
                let constant = literal.value().boolean().map(Condition::Constant);
                constant.ok_or_else(|| self.expected("a comparison operator"))
            }
            (None, _) => Err(self.expected("a comparison operator")),
        }
    }

    /// A test of `subject` against the regular expression that `source` gives.
    fn pattern(
        &mut self,
        subject: Operand<'p>,
        matcher: Matcher,
        source: Operand<'p>,
    ) -> Parsed<Condition<'p>> {
        self.patterns += 1;
        check(self.patterns, PATTERNS_MAX, "regular expressions")?;
        let source = match source {
            Operand::Query(query) | Operand::Value(query) => {
                return Ok(Condition::MatchesQuery(subject, matcher, query));
            }
            Operand::Literal(ref literal) => literal.value().string(),
            Operand::Length(_) | Operand::Count(_) => None,
        };
        let Some(source) = source else { return Ok(Condition::Constant(false)) };
        Ok(match Pattern::new(&source, matcher, self.budget)? {
            // RFC 9535 requires this of its functions.
            Err(PatternError::Invalid(_)) if matcher != Matcher::Operator => {
                Condition::Constant(false)
            }
            pattern => Condition::Matches(subject, pattern?),
        })
    }

    /// An argument and the parenthesis that closes the call.
    fn last_argument<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.calls += 1;
        let argument = self.nested(parse)?;
        if self.eat(")") { Ok(argument) } else { Err(self.expected("')'")) }
    }

    /// An argument that has at most one value.
    fn value_argument(&mut self) -> Parsed<Operand<'p>> {
        let start = self.at;
        match self.operand()? {
            Operand::Query(query) if !query.segments.iter().all(Segment::is_singular) => {
                self.at = start;
                Err(self.expected("a path of single names and indexes, 'value('"))
            }
            operand => Ok(operand),
        }
    }

    fn query(&mut self) -> Parsed<Query<'p>> {
        let (is_absolute, mut segments) = (self.eat("$"), Vec::new());
        if !is_absolute && !self.eat("@") {
            return Err(self.expected("'@', '$'"));
        }
        self.segments(&mut segments)?;
        Ok(Query { is_absolute, segments })
    }

    fn operand(&mut self) -> Parsed<Operand<'p>> {
        self.count()?;
        if self.rest().starts_with(['$', '@']) {
            self.query().map(Operand::Query)
        } else if self.eat("length(") {
            self.last_argument(Self::value_argument).map(|it| Operand::Length(Box::new(it)))
        } else if self.eat("count(") {
            self.last_argument(Self::query).map(Operand::Count)
        } else if self.eat("value(") {
            self.last_argument(Self::query).map(Operand::Value)
        } else {
            self.literal()
        }
    }

    fn literal(&mut self) -> Parsed<Operand<'p>> {
        if let Some(string) = self.string()? {
            return Ok(Operand::Literal(Packed::new(Text::of_string(&string).as_str())));
        }
        let rest = self.rest();
        let len = if rest.starts_with(['[', '{']) {
            let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
            values.next().and_then(Result::ok).map_or(0, |_| values.byte_offset())
        } else {
            rest.bytes().take_while(|it| it.is_ascii_alphanumeric() || b"+-.".contains(it)).count()
        };
        let literal = Text::parse(&rest.as_bytes()[..len]);
        let literal = literal.map_err(|_| self.expected("'@', '$', a JSON value, a function"))?;
        self.at += len;
        Ok(Operand::Literal(Packed::new(literal.as_str())))
    }
}

/// The character that the backslash at the start of `text` stands for, and the bytes that spell it.
/// The backslash of an unknown escape stands for itself, as regular expressions need it.
fn escape(text: &str) -> (char, usize) {
    let decode = |len: usize| {
        let string: String = serde_json::from_str(&format!("\"{}\"", text.get(..len)?)).ok()?;
        Some((string.chars().next()?, len))
    };
    let decoded = match text.as_bytes().get(1) {
        Some(&byte @ (b'"' | b'\'' | b'\\' | b'/')) => Some((char::from(byte), 2)),
        Some(b'b' | b'f' | b'n' | b'r' | b't') => decode(2),
        // A surrogate pair takes two escapes.
        Some(b'u') => decode(6).or_else(|| decode(12)),
        _ => None,
    };
    decoded.unwrap_or(('\\', 1))
}
