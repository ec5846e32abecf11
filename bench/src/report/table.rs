//! A table of results, rendered as HTML, or as Markdown that is also readable in a terminal.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

use super::escape;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Table {
    pub title: String,
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Cell>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Cell {
    Number(f64),
    /// Empty if the value is unknown.
    Text(String),
}

impl From<f64> for Cell {
    /// Keeps five significant digits; no measurement here is more precise.
    fn from(number: f64) -> Cell {
        match number.is_finite() {
            true => {
                Cell::Number(format!("{number:.4e}").parse().expect("a formatted float parses"))
            }
            false => Cell::Text(String::new()),
        }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Cell {
        Cell::Text(text.to_owned())
    }
}

impl Display for Cell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Text(text) => out.write_str(text),
            Cell::Number(number) if number.fract() == 0.0 => write!(out, "{number}"),
            Cell::Number(number) => {
                let decimals = match number.abs() {
                    100.0.. => 0,
                    10.0.. => 1,
                    1.0.. => 2,
                    _ => 3,
                };
                write!(out, "{number:.decimals$}")
            }
        }
    }
}

impl Table {
    pub fn new<'a>(title: &str, columns: impl IntoIterator<Item = &'a str>) -> Table {
        let columns = columns.into_iter().map(str::to_owned).collect();
        Table { title: title.to_owned(), columns, rows: Vec::new() }
    }

    /// Adds a row, with one cell per column.
    pub fn row(&mut self, cells: impl IntoIterator<Item = Cell>) {
        let cells: Vec<Cell> = cells.into_iter().collect();
        assert_eq!(cells.len(), self.columns.len(), "{}", self.title);
        self.rows.push(cells);
    }

    /// Adds a row that begins with these texts.
    pub fn named_row(&mut self, names: &[&str], cells: impl IntoIterator<Item: Into<Cell>>) {
        let names = names.iter().copied().map(Cell::from);
        self.row(names.chain(cells.into_iter().map(Into::into)));
    }

    pub(super) fn html(&self) -> String {
        let cell = |tag: &str, text: &dyn Display| format!("<{tag}>{}", escape(&text.to_string()));
        let head: String = self.columns.iter().map(|it| cell("th", it)).collect();
        let row = |row: &Vec<Cell>| {
            row.iter().fold("\n<tr>".to_owned(), |text, it| text + &cell("td", it))
        };
        let rows: String = self.rows.iter().map(row).collect();
        format!("<table><caption>{}</caption>\n<tr>{head}{rows}\n</table>\n", escape(&self.title))
    }

    /// Removes the column with this heading, if there is one.
    pub(super) fn remove_column(&mut self, heading: &str) {
        let Some(index) = self.columns.iter().position(|column| column == heading) else { return };
        self.columns.remove(index);
        for row in &mut self.rows {
            row.remove(index);
        }
    }
}

impl Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = |row: &Vec<Cell>| row.iter().map(Cell::to_string).collect();
        let rows: Vec<Vec<String>> =
            [self.columns.clone()].into_iter().chain(self.rows.iter().map(texts)).collect();
        let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        let is_text = |at: usize| {
            self.rows.iter().any(|row| matches!(&row[at], Cell::Text(it) if !it.is_empty()))
        };
        writeln!(out, "**{}**\n", self.title)?;
        for (number, row) in rows.iter().enumerate() {
            for (at, (text, &width)) in row.iter().zip(&widths).enumerate() {
                match is_text(at) {
                    true => write!(out, "| {text:<width$} ")?,
                    false => write!(out, "| {text:>width$} ")?,
                }
            }
            writeln!(out, "|")?;
            if number == 0 {
                for (at, &width) in widths.iter().enumerate() {
                    let alignment = if is_text(at) { "-" } else { ":" };
                    write!(out, "|{}{alignment}", "-".repeat(width + 1))?;
                }
                writeln!(out, "|")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new("Speed", ["load", "µs", "k/s"]);
        table.row(["get".into(), 0.5.into(), 1234.56.into()]);
        table.row(["a long one".into(), f64::NAN.into(), 12.0.into()]);
        let expected = "**Speed**\n\n\
                        | load       |    µs |  k/s |\n\
                        |------------|------:|-----:|\n\
                        | get        | 0.500 | 1235 |\n\
                        | a long one |       |   12 |\n";
        assert_eq!(table.to_string(), expected);
        let json = serde_json::to_string(&table).unwrap();
        assert_eq!(serde_json::from_str::<Table>(&json).unwrap(), table);
    }
}
