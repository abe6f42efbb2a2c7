//! `FT.EXPLAIN`: the clauses of a query as an indented text.

use std::fmt::Write;

use super::clause::{ClauseKind, QueryPlan};
use super::request::labelled_plan;
use crate::error::shown;
use crate::{IndexDefinition, SearchError};

/// How a query is understood. The arguments are those of `FT.SEARCH` behind the name of the index.
///
/// # Errors
/// The query or an option is wrong.
pub fn explain(definition: &IndexDefinition, arguments: &[&[u8]], default_dialect: u8) -> Result<String, SearchError> {
    let plan = labelled_plan(definition, arguments, default_dialect)?;
    let mut text = String::new();
    let Some((clause, count)) = plan.nearest() else {
        describe(&plan, plan.root(), 0, &mut text);
        return Ok(text);
    };
    text += "VECTOR {\n";
    describe(&plan, plan.root(), 1, &mut text);
    let [field, name] =
        [&definition.fields[clause.field].name[..], clause.name.as_deref().unwrap_or_default()].map(shown);
    Ok(text + &format!("}} => {{K={count} nearest vectors in @{field}, yields distance as `{name}`}}\n"))
}

/// The parser bounds the depth.
fn describe(plan: &QueryPlan, at: usize, depth: usize, text: &mut String) {
    let (clause, indent) = (&plan.clauses[at], "  ".repeat(depth));
    let mut attributes = String::new();
    if clause.weight != 1.0 {
        _ = write!(attributes, " $weight: {};", clause.weight);
    }
    let name = match clause.kind {
        ClauseKind::All(proximity) if proximity.slop == Some(0) && proximity.is_ordered == Some(true) => "EXACT",
        ClauseKind::All(proximity) => {
            attributes.extend(proximity.slop.filter(|slop| *slop != usize::MAX).map(|slop| format!(" $slop: {slop};")));
            attributes.extend(proximity.is_ordered.map(|is_ordered| format!(" $inorder: {is_ordered};")));
            "INTERSECT"
        }
        ClauseKind::Any => "UNION",
        ClauseKind::Not => "NOT",
        ClauseKind::Optional => "OPTIONAL",
        _ => &clause.label,
    };
    _ = write!(text, "{indent}{name}");
    if !clause.parts.is_empty() {
        *text += " {\n";
        clause.parts.iter().for_each(|part| describe(plan, *part, depth + 1, text));
        _ = write!(text, "{indent}}}");
    }
    _ = if attributes.is_empty() { writeln!(text) } else { writeln!(text, " => {{{attributes} }}") };
}
