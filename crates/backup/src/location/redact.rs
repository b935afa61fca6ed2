//! Keeps credentials that an operator has put into a URL out of messages.

const HIDDEN: &str = "***";

/// Whether a URL without its scheme has user information or query parameters.
pub(super) fn has_credentials(path: &str) -> bool {
    let authority = path.split('/').next().unwrap_or_default();
    // A secret key may contain slashes, so its `@` can come after the first one.
    let has_user = authority.contains('@') || (authority.contains(':') && path.contains('@'));
    has_user || path.split_once('?').is_some_and(|(_, query)| query.contains('='))
}

/// Shortens a URL that was refused to its scheme, because any other part may be a secret.
pub(super) fn refused_url(text: &str) -> String {
    let scheme = text.split(|character: char| !character.is_ascii_alphanumeric()).next();
    format!("{}://{HIDDEN}", scheme.unwrap_or_default())
}

/// Hides the user information of the URLs in a store's error, such as that of `AWS_ENDPOINT`.
pub(super) fn message(text: &str) -> String {
    let hide = |word: &str| {
        let (scheme, rest) = word.split_once("://")?;
        let at = rest.split('/').next()?.rfind('@')?;
        Some(format!("{scheme}://{HIDDEN}{}", &rest[at..]))
    };
    Vec::from_iter(text.split(' ').map(|word| hide(word).unwrap_or_else(|| word.into()))).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_recognized_and_ordinary_prefixes_are_not() {
        for path in ["id:secret@bucket/a", "id:se/cr+et@bucket", "token@bucket", "c/a?sv=1&sig=x"] {
            assert!(has_credentials(path), "{path}");
        }
        for path in ["bucket", "bucket/ops@example.com/12:00", "bucket/why?", "bucket/day=1"] {
            assert!(!has_credentials(path), "{path}");
        }
        assert_eq!(message("GET http://a:b@host/c@d failed"), "GET http://***@host/c@d failed");
    }
}
