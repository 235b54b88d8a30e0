//! Pure: splits a bash command line into words, and quotes candidates for it. Nothing is expanded or
//! evaluated.

use super::line::{Candidate, Line};

/// The value of `COMP_TYPE` when bash lists the candidates and inserts none.
pub const LISTING: &str = "63";

/// The place at which bash inserts a candidate. It replaces only the end of a word: what follows an
/// open quote, a `:` or a `=`.
pub struct Insertion {
    /// The start of the word that stays, without quotes.
    kept: String,
    /// The quote that is open there.
    quote: Option<char>,
}

/// Parses the text `before` and `after` the cursor. `replaced` is the end of `before`.
pub fn parse(before: &str, replaced: &str, after: &str) -> (Line, Insertion) {
    let (mut words, _) = split(before);
    let cursor = words.len() - 1;
    let (all, _) = split(&format!("{before}{after}"));
    words.extend(all.into_iter().skip(cursor + 1));
    let (mut head, quote) = split(before.strip_suffix(replaced).unwrap_or(before));
    let kept = head.pop().unwrap_or_default();
    (Line { words, cursor }, Insertion { kept, quote })
}

/// Returns the words, of which the last may be empty, and the quote that is still open.
fn split(text: &str) -> (Vec<String>, Option<char>) {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if quote.is_none() && c.is_ascii_whitespace() {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, '\\') => word.extend(chars.next()),
            (Some('"'), '\\') => word.push(chars.next_if(|it| "$`\"\\".contains(*it)).unwrap_or(c)),
            _ => word.push(c),
        }
    }
    words.push(word.unwrap_or_default());
    (words, quote)
}

impl Insertion {
    /// Returns the texts to insert, or only to show if `is_listing`.
    pub fn format(&self, candidates: Vec<Candidate>, is_listing: bool) -> Vec<String> {
        let is_listing = is_listing && candidates.len() > 1;
        let format = |(word, _): Candidate| {
            let quoted = self.quote(word.strip_prefix(&self.kept)?)?;
            let name = quoted
                .trim_end_matches('/')
                .rfind('/')
                .map_or(0, |at| at + 1);
            Some(quoted[if is_listing { name } else { 0 }..].to_owned())
        };
        candidates.into_iter().filter_map(format).collect()
    }

    /// Returns `None` for a text that would end the open quote or be expanded in it.
    fn quote(&self, text: &str) -> Option<String> {
        let special = match self.quote {
            Some('\'') => "'",
            Some(_) => "\"$`\\!",
            None => {
                let mut quoted = String::new();
                for c in text.chars() {
                    if c.is_ascii() && !c.is_ascii_alphanumeric() && !"/._-+,%".contains(c) {
                        quoted.push('\\');
                    }
                    quoted.push(c);
                }
                return Some(quoted);
            }
        };
        (!text.contains(|c| special.contains(c))).then(|| text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inserted(before: &str, replaced: &str, candidate: &str) -> Vec<String> {
        let (_, insertion) = parse(before, replaced, "");
        insertion.format(vec![(candidate.into(), String::new())], false)
    }

    #[test]
    fn words_lose_their_quotes_and_end_at_the_cursor() {
        let (line, _) = parse(r#"dfs  cp '/a b' "/\$c" /d\ e"#, "", "f -r");
        assert_eq!(line.words, ["dfs", "cp", "/a b", "/$c", "/d e", "-r"]);
        assert_eq!(line.cursor, 4);
    }

    #[test]
    fn a_candidate_is_quoted_for_the_place_at_which_it_is_inserted() {
        assert_eq!(inserted("dfs ls /a", "/a", "/a $(b);"), [r"/a\ \$\(b\)\;"]);
        assert_eq!(inserted("dfs sync dfs:/a", "/a", "dfs:/ab/"), ["/ab/"]);
        assert_eq!(inserted("dfs ls '/a", "/a", "/a $b"), ["/a $b"]);
        assert!(inserted("dfs ls '/a", "/a", "/a'$(b)").is_empty());
        assert!(inserted("dfs ls \"/a", "/a", "/a$(b)").is_empty());
    }
}
