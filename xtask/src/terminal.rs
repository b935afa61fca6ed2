//! Terminal output: headings, warnings, tables and errors.

use std::io::{IsTerminal as _, stdout};
use std::process::ExitCode;

use comfy_table::{Table, presets};
use owo_colors::Style;

/// Prints a step's heading.
pub fn heading(text: &str) {
    print_styled(&format!("\n== {text}"), Style::new().bold());
}

/// Prints a highlighted warning.
pub fn warn(text: &str) {
    print_styled(text, Style::new().yellow());
}

fn print_styled(line: &str, style: Style) {
    let has_colors = stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    println!("{}", if has_colors { style } else { Style::new() }.style(line));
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
