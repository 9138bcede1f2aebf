//! The lines of a page, and tables without frames; pure.

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// A line for people.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) tone: Tone,
}

/// How a line looks on the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Title,
    Alert,
}

/// The title of a column, and whether its cells are text, which begins at the left.
pub(super) type Column = (&'static str, bool);

pub(super) fn line(tone: Tone, text: String) -> Line {
    Line { text, tone }
}

/// A page for stdout.
pub(super) fn printed(page: Vec<Line>) -> String {
    page.into_iter().map(|line| line.text + "\n").collect()
}

/// The titles, and a line for each row. A row may lack its last cells.
pub(super) fn table(
    columns: &[Column],
    rows: impl Iterator<Item = (Tone, Vec<String>)>,
) -> Vec<Line> {
    let titles = columns.iter().map(|(title, _)| (*title).to_owned()).collect();
    let rows: Vec<_> = std::iter::once((Tone::Title, titles)).chain(rows).collect();
    let width =
        |at| rows.iter().filter_map(|(_, row)| row.get(at)).map(|it: &String| it.width()).max();
    let widths: Vec<usize> = (0..columns.len()).map(|at| width(at).unwrap_or(0)).collect();
    rows.iter().map(|(tone, row)| line(*tone, aligned(row, &widths, columns))).collect()
}

fn aligned(row: &[String], widths: &[usize], columns: &[Column]) -> String {
    let mut text = String::new();
    for ((cell, width), (_, is_text)) in row.iter().zip(widths).zip(columns) {
        let blanks = " ".repeat(width.saturating_sub(cell.width()));
        let (before, after) = if *is_text { ("", &*blanks) } else { (&*blanks, "") };
        text.extend([before, cell, after, "  "]);
    }
    text.trim_end().to_owned()
}

/// The beginning of a text, as far as it fits into these columns.
pub(super) fn cut(text: &str, columns: usize) -> &str {
    let mut used = 0;
    let end = text.char_indices().find(|(_, character)| {
        used += character.width().unwrap_or(0);
        used > columns
    });
    &text[..end.map_or(text.len(), |(at, _)| at)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_character_is_not_halved() {
        assert_eq!(
            [0, 1, 2, 3, 9].map(|columns| cut("a中b", columns)),
            ["", "a", "a", "a中", "a中b"]
        );
    }
}
