//! The `FILTER` of a definition: an expression that decides which documents an index has.

use super::evaluation::evaluate;
use super::expression::{ExpressionInstruction, parse_expression};
use super::loading::{PropertySource, RowRecipe};
use crate::allowance::{MOST_INPUT_MS, WorkAllowance};
use crate::options::bad_option;
use crate::{SearchError, SearchMeter};

/// Each write of a key evaluates the expression.
const MOST_BYTES: usize = 16 << 10;
const MOST_PROPERTIES: usize = 128;

/// A parsed `FILTER`.
#[derive(Clone, Debug)]
pub(crate) struct DocumentFilter {
    text: Vec<u8>,
    code: Vec<ExpressionInstruction>,
    /// Its contents are the inputs of the definition.
    recipe: RowRecipe,
}

/// The rest follows from the text and the schema.
impl PartialEq for DocumentFilter {
    fn eq(&self, other: &DocumentFilter) -> bool {
        self.text == other.text
    }
}

impl DocumentFilter {
    /// `input_of` gives the input that has the property with a name, and whether that is numeric; or `None` if no
    /// document can have it.
    pub(crate) fn parse(
        text: &[u8],
        is_json: bool,
        mut input_of: impl FnMut(&[u8]) -> Option<(usize, bool)>,
    ) -> Result<DocumentFilter, SearchError> {
        if text.len() > MOST_BYTES {
            return Err(bad_option("FILTER", &format!("it may have at most {MOST_BYTES} bytes")));
        }
        let (mut names, mut sources) = (Vec::<Vec<u8>>::new(), Vec::new());
        let code = parse_expression(text, &mut |name| {
            if let Some(known) = names.iter().position(|known| known == name) {
                return Ok(known);
            } else if names.len() == MOST_PROPERTIES {
                return Err(bad_option("FILTER", &format!("it may name at most {MOST_PROPERTIES} properties")));
            }
            names.push(name.to_vec());
            sources.push(if name == b"__key" {
                PropertySource::Key
            } else {
                let content = |(index, is_numeric)| PropertySource::Content { index, is_numeric, is_folded: false };
                input_of(name).map_or(PropertySource::Nothing, content)
            });
            Ok(names.len() - 1)
        })?;
        Ok(DocumentFilter { text: text.to_vec(), code, recipe: RowRecipe { is_json, sources, ..RowRecipe::default() } })
    }

    /// The expression as it was written.
    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether the index has the document with this key and these inputs.
    ///
    /// # Errors
    /// The expression fails on it, or a limit is exceeded.
    pub(crate) async fn admits(
        &self,
        key: &[u8],
        inputs: &[Option<Vec<u8>>],
        meter: &mut SearchMeter,
    ) -> Result<bool, SearchError> {
        if self.recipe.is_json && inputs.iter().flatten().any(|matches| !matches.starts_with(b"[")) {
            return Err(SearchError::new("ERR The document cannot be read"));
        }
        let (row, _) = self.recipe.values((key, 0.0, &[]), inputs, meter).await?;
        // A meter of its own ends at the same point in an index and in any query.
        let mut own = SearchMeter::default();
        let work = WorkAllowance::new(&mut own, MOST_INPUT_MS);
        let is_true = evaluate(&self.code, &row, work.meter).await.map(|value| value.is_true());
        meter.spend(work.meter.spent() as usize).await;
        if work.meter.is_overdue() { Err(SearchError::new("ERR There is too much work")) } else { is_true }
    }
}
