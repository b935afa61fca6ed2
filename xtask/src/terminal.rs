//! Terminal output: headings, warnings, tables and errors.

use std::process::ExitCode;

use comfy_table::{Table, presets};
use owo_colors::{OwoColorize, Stream};

/// Prints a step's heading.
pub fn heading(text: &str) {
    let line = format!("\n== {text}");
    println!("{}", line.if_supports_color(Stream::Stdout, |t| t.bold()));
}

/// Prints a highlighted warning.
pub fn warn(text: &str) {
    println!("{}", text.if_supports_color(Stream::Stdout, |t| t.yellow()));
}

/// A table with these column names.
pub fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header);
    table
}

/// Prints the error of a failed command, and returns the exit code for its result.
pub fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}
