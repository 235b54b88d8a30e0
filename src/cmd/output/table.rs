//! Pure: formats small tables in aligned columns. Meant for output that fits on a screen; listings
//! write their lines directly.

use crate::output::text::Escaped;
use comfy_table::presets::NOTHING;
use std::fmt::{self, Display};

/// A table with a header, no rules, and two spaces between columns.
pub struct Table(comfy_table::Table);

impl Table {
    pub fn new(header: &[&str]) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING).set_header(header);
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        Table(table)
    }

    /// Adds a row, and escapes its cells. It must have as many cells as the header.
    pub fn row(&mut self, cells: Vec<String>) {
        debug_assert_eq!(cells.len(), self.0.column_iter().count());
        self.0
            .add_row(cells.iter().map(|cell| Escaped::always(cell)));
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.0.trim_fmt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["NODE", "ZONE"]);
        table.row(vec!["1".into(), "größe".into()]);
        table.row(vec!["12345".into(), String::new()]);
        assert_eq!(table.to_string(), "NODE   ZONE\n1      größe\n12345\n");
    }

    #[test]
    fn a_table_without_rows_is_its_header() {
        assert_eq!(Table::new(&["NODE", "ZONE"]).to_string(), "NODE  ZONE\n");
    }
}
