//! Pure: renders the manual pages. clap_mangen writes the synopsis and the options; the other
//! sections are written here.

use crate::help::topics::{
    ENVIRONMENT, EXIT_STATUSES, FILES, GROUPS, examples, paragraphs, summary, verbs,
};
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use std::io;

/// Returns the file name and the text of `dfs.1`, and of a page for each verb and sub-verb.
pub fn pages(mut dfs: Command) -> io::Result<Vec<(String, String)>> {
    dfs.build();
    let mut pages = Vec::new();
    let mut waiting = vec![(&dfs, Vec::new())];
    while let Some((command, mut parents)) = waiting.pop() {
        pages.push(page(command, &parents)?);
        parents.push(command);
        waiting.extend(
            command
                .get_subcommands()
                .map(|verb| (verb, parents.clone())),
        );
    }
    Ok(pages)
}

fn page(command: &Command, parents: &[&Command]) -> io::Result<(String, String)> {
    let is_main = parents.is_empty();
    // Only `dfs.1` describes the global options.
    let man = Man::new(command.clone().mut_args(|arg| {
        let hide = arg.is_hide_set() || (arg.is_global_set() && !is_main);
        arg.hide(hide)
    }));
    let name = page_name(command);
    let title = name.to_uppercase();
    let source = concat!("dfs ", env!("CARGO_PKG_VERSION"));
    let mut text = Vec::new();
    Roff::new()
        .control("TH", [&title, "1", "\"\"", source, "dfs manual"])
        .to_writer(&mut text)?;
    man.render_name_section(&mut text)?;
    man.render_synopsis_section(&mut text)?;
    description(command).to_writer(&mut text)?;
    man.render_options_section(&mut text)?;

    let mut roff = Roff::new();
    if command.has_subcommands() {
        roff.control("SH", ["COMMANDS"]);
    }
    if is_main {
        for (group, names) in GROUPS {
            roff.control("SS", [*group]);
            list_verbs(&mut roff, verbs(command, names));
        }
    } else {
        list_verbs(&mut roff, command.get_subcommands());
    }
    roff.control("SH", ["EXAMPLES"]);
    preformatted(&mut roff, &examples(command));
    roff.extend([if is_main {
        main_sections()
    } else {
        see_also(parents)
    }]);
    roff.to_writer(&mut text)?;
    let text = escape_non_ascii(&String::from_utf8_lossy(&text));
    Ok((format!("{name}.1"), text))
}

/// `dfs-node-drain`
fn page_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or(command.get_name())
}

fn description(command: &Command) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["DESCRIPTION"]);
    for (index, paragraph) in paragraphs(command).iter().enumerate() {
        if index > 0 {
            roff.control("PP", []);
        }
        if paragraph.starts_with(' ') {
            preformatted(&mut roff, paragraph);
        } else {
            roff.text([roman(paragraph)]);
        }
    }
    roff
}

/// Returns the sections that only `dfs.1` has.
fn main_sections() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (status, _, meaning) in EXIT_STATUSES {
        definition(&mut roff, &status.to_string(), meaning);
    }
    for (heading, rows) in [("ENVIRONMENT", ENVIRONMENT), ("FILES", FILES)] {
        roff.control("SH", [heading]);
        for (name, meaning) in rows {
            definition(&mut roff, name, meaning);
        }
    }
    roff.control("SH", ["SEE ALSO"]);
    references(
        &mut roff,
        &["dfs-serve", "dfs-put", "dfs-get", "dfs-status"],
    );
    roff.control("PP", []).text([roman(
        "The docs directory of the source distribution has the operator's guide, the list of \
         settings and the design.",
    )]);
    roff
}

fn see_also(parents: &[&Command]) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["SEE ALSO"]);
    let names: Vec<&str> = parents
        .iter()
        .rev()
        .map(|parent| page_name(parent))
        .collect();
    references(&mut roff, &names);
    roff.text([roman(
        "for the global options, exit statuses, environment and files.",
    )]);
    roff
}

fn references(roff: &mut Roff, pages: &[&str]) {
    for (index, page) in pages.iter().enumerate() {
        let is_last = index + 1 == pages.len();
        roff.text([bold(*page), roman(if is_last { "(1)" } else { "(1)," })]);
    }
}

fn list_verbs<'a>(roff: &mut Roff, verbs: impl Iterator<Item = &'a Command>) {
    for verb in verbs {
        roff.control("TP", []);
        references(roff, &[page_name(verb)]);
        roff.text([roman(summary(verb))]);
    }
}

fn definition(roff: &mut Roff, term: &str, meaning: &str) {
    roff.control("TP", [])
        .text([bold(term)])
        .text([roman(meaning)]);
}

fn preformatted(roff: &mut Roff, text: &str) {
    roff.control("nf", []).text([roman(text)]).control("fi", []);
}

/// Writes other characters than ASCII as groff escapes, because groff does not read UTF-8.
fn escape_non_ascii(text: &str) -> String {
    let escape = |c: char| {
        if c.is_ascii() {
            c.to_string()
        } else {
            format!("\\[u{:04X}]", u32::from(c))
        }
    };
    text.chars().map(escape).collect()
}
