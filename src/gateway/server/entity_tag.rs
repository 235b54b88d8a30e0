//! Pure: parses the lists of `If-Match`, `If-None-Match` and `If-Range` (RFC 9110, section 8.8.3).

/// An element of such a list, without its quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntityTag<'a> {
    /// `*`
    Any,
    /// `"text"`
    Strong(&'a str),
    /// `W/"text"`
    Weak(&'a str),
}

impl<'a> EntityTag<'a> {
    /// Parses a list. Quotes are optional, and no tag of dfs contains a comma.
    pub fn parse_list(list: &'a str) -> impl Iterator<Item = EntityTag<'a>> {
        list.split(',').map(|element| match element.trim() {
            "*" => EntityTag::Any,
            text => match text.strip_prefix("W/") {
                Some(weak) => EntityTag::Weak(weak.trim_matches('"')),
                None => EntityTag::Strong(text.trim_matches('"')),
            },
        })
    }

    /// Returns the text for a strong comparison, in which a weak tag never matches.
    pub fn strong(self) -> Option<&'a str> {
        match self {
            EntityTag::Strong(text) => Some(text),
            EntityTag::Any | EntityTag::Weak(_) => None,
        }
    }

    /// Returns the text for a weak comparison, which ignores `W/`.
    pub fn weak(self) -> Option<&'a str> {
        match self {
            EntityTag::Strong(text) | EntityTag::Weak(text) => Some(text),
            EntityTag::Any => None,
        }
    }
}
