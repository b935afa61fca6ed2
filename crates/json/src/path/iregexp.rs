//! Translates I-Regexp (RFC 9485), the syntax of `match` and `search`, for `regex_lite`.
//!
//! Syntax that only the library has, such as `\d` and `(?i)`, passes through.

use regex_syntax::hir::{Class, HirKind};

use super::pattern::PatternError;

/// Each category expands to as many as 800 ranges.
const CATEGORIES_MAX: usize = 16;

/// Returns an expression with balanced parentheses, which can be put in a group.
pub(super) fn translate(source: &str) -> Result<String, PatternError> {
    let invalid = || PatternError::Invalid("it is not an I-Regexp".into());
    let (mut out, mut rest) = (String::new(), source.chars());
    let (mut in_class, mut groups, mut categories) = (false, 0usize, 0);
    while let Some(character) = rest.next() {
        match (character, in_class) {
            ('\\', _) => match rest.next().ok_or_else(invalid)? {
                sign @ ('p' | 'P') => {
                    categories += 1;
                    if categories > CATEGORIES_MAX {
                        let cause = format!("it has more than {CATEGORIES_MAX} Unicode categories");
                        return Err(PatternError::TooLarge(cause));
                    }
                    let braces = rest.as_str().strip_prefix('{').and_then(|it| it.split_once('}'));
                    let (name, after) = braces.ok_or_else(invalid)?;
                    let ranges = category(sign, name).ok_or_else(invalid)?;
                    out.extend(if in_class { ["", &ranges, ""] } else { ["[", &ranges, "]"] });
                    rest = after.chars();
                }
                escaped => out.extend(['\\', escaped]),
            },
            ('.', false) => out.push_str(r"[^\n\r]"),
            // The library takes `&&` and `~~` for operators.
            ('&' | '~', true) => out.extend(['\\', character]),
            other => {
                match other {
                    ('[', false) | (']', true) => in_class = !in_class,
                    ('(', false) => groups += 1,
                    (')', false) => groups = groups.checked_sub(1).ok_or_else(invalid)?,
                    _ => {}
                }
                out.push(character);
            }
        }
    }
    if groups == 0 { Ok(out) } else { Err(invalid()) }
}

/// The inside of a character class for `\p{name}` or `\P{name}`.
fn category(sign: char, name: &str) -> Option<String> {
    match regex_syntax::parse(&format!(r"\{sign}{{{name}}}")).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(class)) => {
            let escape = |bound: char| regex_syntax::escape(bound.encode_utf8(&mut [0; 4]));
            Some(class.iter().map(|it| escape(it.start()) + "-" + &escape(it.end())).collect())
        }
        // A category with one character, such as Zl.
        HirKind::Literal(literal) => Some(regex_syntax::escape(str::from_utf8(&literal.0).ok()?)),
        _ => None,
    }
}
