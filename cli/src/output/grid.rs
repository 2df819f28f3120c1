//! Columns aligned by spaces, as kubectl prints them.

use crate::stdio::escape_line;

/// Spaces between columns.
const GAP: usize = 3;

/// Rows of cells. Widths only grow, so rows printed later stay aligned with earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grid {
    widths: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Grid {
    /// Creates a grid. An empty slice means no header row.
    pub(crate) fn new(headings: &[&str]) -> Self {
        let mut grid = Self::default();
        if !headings.is_empty() {
            grid.add_row(headings.iter().map(|&h| h.to_owned()).collect());
        }
        grid
    }

    /// Adds a row. Its cells are escaped here, because that changes their widths.
    pub(crate) fn add_row(&mut self, cells: Vec<String>) {
        let cells = Vec::from_iter(
            cells
                .into_iter()
                .map(|cell| escape_line(&cell).into_owned()),
        );
        self.widen(&cells);
        self.rows.push(cells);
    }

    /// Makes the columns wide enough for a row that is added later.
    pub(crate) fn widen(&mut self, cells: &[String]) {
        self.widths.resize(self.widths.len().max(cells.len()), 0);
        for (width, cell) in self.widths.iter_mut().zip(cells) {
            *width = (*width).max(cell.chars().count());
        }
    }

    /// Returns the rows added since the last call, aligned and without trailing spaces.
    pub(crate) fn drain(&mut self) -> Vec<String> {
        let rows = std::mem::take(&mut self.rows);
        rows.into_iter().map(|row| self.align(&row)).collect()
    }

    /// Renders all rows.
    pub(crate) fn render(mut self) -> String {
        self.drain().join("\n")
    }

    fn align(&self, row: &[String]) -> String {
        let mut line = String::new();
        // The last column may have one very long cell, so no cell is padded until another follows.
        let mut pad = 0;
        for (cell, width) in row.iter().zip(&self.widths) {
            line.extend(std::iter::repeat_n(' ', pad));
            line.push_str(cell);
            pad = width.saturating_sub(cell.chars().count()) + GAP;
        }
        line.trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_forge_a_row() {
        let mut grid = Grid::new(&["A", "B"]);
        grid.add_row(vec!["x\ny".into(), "z".into()]);
        assert_eq!(grid.drain(), ["A      B", r"x\ny   z"]);
    }

    #[test]
    fn columns_stay_aligned_across_batches() {
        let mut grid = Grid::new(&["NAME", "STATE"]);
        grid.add_row(vec!["longer-name".into(), "Running".into()]);
        grid.add_row(vec!["é".into(), String::new()]);
        assert_eq!(
            grid.drain(),
            ["NAME          STATE", "longer-name   Running", "é"]
        );
        grid.add_row(vec!["b".into(), "Failed".into()]);
        assert_eq!(grid.drain(), ["b             Failed"]);
    }
}
