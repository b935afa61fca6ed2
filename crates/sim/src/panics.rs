//! Detects every panic of a run, including those that the production code catches.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    static FIRST: Cell<Option<String>> = const { Cell::new(None) };
}

/// Starts recording this thread's panics, and forgets any earlier one.
pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let text = info.to_string().replace('\n', " ");
            _ = FIRST.try_with(|first| first.set(first.take().or(Some(text))));
            print(info);
        }));
    });
    FIRST.take();
}

/// Panics if this thread has panicked since [`watch`], and the panic was caught.
pub(crate) fn assert_none() {
    if let Some(text) = FIRST.take() {
        FIRST.set(Some(text.clone()));
        panic!("a node has caught a panic: {text}");
    }
}

/// Returns the result of `run`, or a description of its first panic, whether or not `run` caught
/// it.
pub(crate) fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    watch();
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    match FIRST.take() {
        Some(text) => Err(text),
        None => result.map_err(|_| "panicked on a recovery thread".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caught_panic_fails_its_own_run_only() {
        let result = catch(|| panic::catch_unwind(|| panic!("swallowed")).is_err());
        assert!(result.is_err_and(|text| text.ends_with("swallowed")));
        assert_eq!(catch(|| 1), Ok(1));
    }
}
