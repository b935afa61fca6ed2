//! `cargo xtask book`: builds the manual as a web site with mdBook.
//!
//! The pages are spread over the repository, and mdBook wants one source folder. The pages of
//! docs/SUMMARY.md and the files that they link to are therefore copied to target/book/src in their
//! repository layout, which keeps relative links valid. `tests/book` checks the result.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{peers, workspace};

/// The table of contents. Its links are relative to its folder, like those of any page.
const SUMMARY: &str = "docs/SUMMARY.md";

/// `book.src` in book.toml.
const SOURCES: &str = "target/book/src";

/// Options of `cargo xtask book`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// Open the book in a browser
    #[arg(long)]
    open: bool,
}

/// Builds the book. A warning from mdBook is an error.
pub(crate) fn run(options: &Options) -> Result<()> {
    let root = workspace::root();
    stage(&root, &root.join(SOURCES))?;
    let mut mdbook = peers::mdbook()?;
    mdbook.arg("build").arg(&root).env("MDBOOK_LOG", "warn");
    let output = mdbook.output().context("cannot start mdbook")?;
    if !output.status.success() || !output.stderr.is_empty() {
        bail!("mdbook reported problems:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    let index = root.join("target/book/html/index.html");
    println!("The book is at {}", index.display());
    if options.open {
        workspace::run(Command::new("xdg-open").arg(index))?;
    }
    Ok(())
}

/// Replaces the contents of `sources` with the table of contents, its pages and their linked files.
fn stage(root: &Path, sources: &Path) -> Result<()> {
    if sources.exists() {
        fs::remove_dir_all(sources)?;
    }
    let summary =
        fs::read_to_string(root.join(SUMMARY)).with_context(|| format!("cannot read {SUMMARY}"))?;
    let summary = rewrite_links(&summary, |link| {
        let page = resolve(Path::new(SUMMARY), link)
            .with_context(|| format!("{SUMMARY} lists {link}, which is outside the repository"))?;
        stage_page(root, sources, &page)
            .with_context(|| format!("cannot copy {link}, which {SUMMARY} lists"))?;
        Ok(page.display().to_string())
    })?;
    write(&sources.join("SUMMARY.md"), summary.as_bytes())
}

/// Copies a page, and the files other than pages that it links to. A link to a folder leads to the
/// folder's README, as it does in a repository viewer.
fn stage_page(root: &Path, sources: &Path, page: &Path) -> Result<()> {
    let text = rewrite_links(&fs::read_to_string(root.join(page))?, |link| {
        let Some(target) = resolve(page, link) else { return Ok(link.to_owned()) };
        let original = root.join(&target);
        if original.join("README.md").is_file() {
            return Ok(format!("{}/README.md", link.trim_end_matches('/')));
        }
        if original.is_file() && target.extension().is_none_or(|extension| extension != "md") {
            write(&sources.join(target), &fs::read(original)?)?;
        }
        Ok(link.to_owned())
    })?;
    write(&sources.join(page), text.as_bytes())
}

/// Replaces the path of each inline link or image, and keeps its anchor.
fn rewrite_links(text: &str, mut rewrite: impl FnMut(&str) -> Result<String>) -> Result<String> {
    let mut parts = text.split("](");
    let mut rewritten = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (link, rest) = part.split_at(part.find([')', '#', ' ', '\n']).unwrap_or(0));
        rewritten.push_str("](");
        if !link.is_empty() {
            rewritten.push_str(&rewrite(link)?);
        }
        rewritten.push_str(rest);
    }
    Ok(rewritten)
}

/// The target of a link in `page`, relative to the repository. None if it leaves the repository.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let mut target = page.parent()?.to_path_buf();
    for component in Path::new(link).components() {
        match component {
            Component::Normal(name) => target.push(name),
            Component::ParentDir => target = target.parent()?.to_path_buf(),
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(target)
}

fn write(path: &Path, contents: &[u8]) -> Result<()> {
    fs::create_dir_all(path.parent().expect("a staged file is in a folder"))?;
    fs::write(path, contents).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_a_link_is_rewritten() {
        let text = "[a](a.md#top), ![b](b.svg \"title\"), [here](#top) and (c.md) ](";
        assert_eq!(
            rewrite_links(text, |link| Ok(format!("docs/{link}"))).unwrap(),
            "[a](docs/a.md#top), ![b](docs/b.svg \"title\"), [here](#top) and (c.md) ]("
        );
    }

    #[test]
    fn a_link_is_relative_to_its_page() {
        let page = Path::new("docs/adr/README.md");
        assert_eq!(resolve(page, "./a.md"), Some("docs/adr/a.md".into()));
        assert_eq!(resolve(page, "../../LICENSE"), Some("LICENSE".into()));
    }

    #[test]
    fn a_link_cannot_leave_the_repository() {
        let page = Path::new("docs/a.md");
        assert_eq!(resolve(page, "../../a.md"), None);
        assert_eq!(resolve(page, "/a.md"), None);
    }
}
