//! Tables, with the filter bar above and the pager below them.

use maud::{Markup, Render, html};

use super::context::Context;
use super::parts::empty;

/// Number of rows on a page.
pub const PAGE_ROWS: usize = 50;

/// A row of a table.
pub struct Row {
    /// The identity by which a live update finds the row.
    pub key: String,
    /// One cell for each column. The first is the row's header.
    pub cells: Vec<Markup>,
}

impl Row {
    /// Creates a row.
    pub fn new(key: &dyn ToString, cells: Vec<Markup>) -> Self {
        Self { key: key.to_string(), cells }
    }
}

/// Renders a table. Each cell carries its column's name, which a narrow screen shows beside it.
pub fn table(label: &str, columns: &[&str], rows: &[Row]) -> Markup {
    html! {
        div.panel.table {
            table aria-label=(label) {
                thead { tr { @for column in columns { th scope="col" { (column) } } } }
                tbody {
                    @for row in rows {
                        tr data-key=(row.key) {
                            @for (index, (cell, column)) in row.cells.iter().zip(columns).enumerate() {
                                @if index == 0 { th scope="row" { (cell) } }
                                @else { td data-label=(column) { div { (cell) } } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the items of the page that the request asks for, or of the last if there are fewer, and the pager.
pub fn paginate<'a, T>(context: &Context<'_>, items: &'a [T], size: usize) -> (&'a [T], Markup) {
    let pages = items.len().div_ceil(size).max(1);
    let page = context.query.get("page").parse().unwrap_or(1).clamp(1, pages);
    let (start, end) = ((page - 1) * size, (page * size).min(items.len()));
    let url = |page: usize| context.url_with("page", &page.to_string());
    let pager = html! {
        @if pages > 1 {
            nav.pager aria-label="Pages" {
                span.muted { (start + 1) "–" (end) " of " (items.len()) }
                @if page > 1 { a.button rel="prev" data-key="prev" href=(url(page - 1)) { "Previous" } }
                @if page < pages { a.button rel="next" data-key="next" href=(url(page + 1)) { "Next" } }
            }
        }
    };
    (&items[start..end], pager)
}

/// Renders one page of `items` as a table. `row` is called only for the items on that page.
pub fn paged<T>(context: &Context<'_>, label: &str, columns: &[&str], items: &[T], row: &dyn Fn(&T) -> Row) -> Markup {
    let (shown, pager) = paginate(context, items, PAGE_ROWS);
    let rows: Vec<Row> = shown.iter().map(row).collect();
    html! { (table(label, columns, &rows)) (pager) }
}

/// Renders the notice of an empty list: `otherwise`, unless a filter is the cause.
pub fn nothing(context: &Context<'_>, otherwise: Markup) -> Markup {
    if context.is_filtered() { empty("Nothing matches", "Change the search or the filters.", None) } else { otherwise }
}

/// Renders the search field and the choice of a namespace, followed by `more` controls.
pub fn filters(context: &Context<'_>, more: impl Render) -> Markup {
    search(context, html! { (namespace_choice(context)) (more) })
}

/// Renders the search field, followed by `more` controls.
pub fn search(context: &Context<'_>, more: impl Render) -> Markup {
    html! {
        form.filters #filters method="get" action=(context.path) role="search" data-auto {
            (search_field(context))
            (more)
        }
    }
}

/// Renders the search field.
pub fn search_field(context: &Context<'_>) -> Markup {
    html! {
        input #q type="search" name="q" value=(context.query.get("q")) placeholder="Search" aria-label="Search"
            autocomplete="off" autocapitalize="off" spellcheck="false";
    }
}

/// Renders the choice of a namespace, if the user has one.
pub fn namespace_choice(context: &Context<'_>) -> Markup {
    let chosen = context.namespace().filter(|name| !context.namespaces.contains(name));
    let names = context.namespaces.iter().copied().chain(chosen).map(|name| (name, name));
    let options: Vec<_> = [("", "All namespaces")].into_iter().chain(names).collect();
    html! { @if options.len() > 2 || chosen.is_some() { (choice(context, "ns", "Namespace", &options)) } }
}

/// Renders a `<select>` for a parameter. Each option is a value and its text.
pub fn choice(context: &Context<'_>, name: &str, label: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        select id=(name) name=(name) aria-label=(label) {
            @for (value, text) in options {
                option value=(value) selected[*value == context.query.get(name)] { (text) }
            }
        }
    }
}

/// Renders the choice between all rows and those that need attention.
pub fn health_choice(context: &Context<'_>) -> Markup {
    choice(context, "show", "Status", &[("", "Any status"), ("unhealthy", "Needs attention")])
}

/// Returns whether the request asks only for the rows that need attention.
pub fn wants_unhealthy(context: &Context<'_>) -> bool {
    context.query.get("show") == "unhealthy"
}
