//! Bars: figures that this project demands, beside what was measured.

use serde::Serialize;

use crate::figures::table::TextTable;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) enum FigureBar {
    AtLeast(f64),
    AtMost(f64),
}

#[derive(Debug, Serialize)]
pub(crate) struct VerdictRow {
    pub(crate) what: &'static str,
    pub(crate) measured: f64,
    pub(crate) bar: FigureBar,
}

impl VerdictRow {
    pub(crate) fn is_met(&self) -> bool {
        match self.bar {
            FigureBar::AtLeast(least) => self.measured >= least,
            FigureBar::AtMost(most) => self.measured <= most,
        }
    }
}

pub(crate) fn table(heading: &str, rows: &[VerdictRow]) -> TextTable {
    let mut table = TextTable::new([heading, "measured", "bar", "verdict"]);
    for row in rows {
        let bar = match row.bar {
            FigureBar::AtLeast(least) => format!("≥ {least}"),
            FigureBar::AtMost(most) => format!("≤ {most}"),
        };
        let verdict = if row.is_met() { "met" } else { "MISSED" };
        table.row([row.what.to_owned(), format!("{:.2}", row.measured), bar, verdict.to_owned()]);
    }
    table
}
