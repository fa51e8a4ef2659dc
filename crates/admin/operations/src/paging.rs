//! Pages of lists. A page starts after a name, so a change elsewhere in the list neither hides nor repeats an item.

use crate::values::{Cursor, Int};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_LIMIT: usize = 1000;

pub type Limit = Int<1, 10_000>;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Paging {
    /// The `next` of the previous page.
    pub after: Option<Cursor>,
    /// The most items in the page. The default is 1000.
    pub limit: Option<Limit>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    items: Vec<T>,
    /// The `after` for the next page, or null if this is the last.
    next: Option<String>,
}

pub fn limit_or_default(limit: Option<Limit>) -> usize {
    limit.map_or(DEFAULT_LIMIT, Int::get)
}

impl Paging {
    pub fn includes(&self, name: &str) -> bool {
        self.after.as_deref().is_none_or(|after| name > after)
    }

    /// One more than a page has, which shows whether another follows.
    pub fn items_needed(&self) -> usize {
        limit_or_default(self.limit) + 1
    }

    pub fn page<T>(&self, all: impl IntoIterator<Item = T>, name: fn(&T) -> &str) -> Page<T> {
        let mut items = Vec::from_iter(all.into_iter().filter(|item| self.includes(name(item))));
        items.sort_by(|a, b| name(a).cmp(name(b)));
        let has_more = items.len() >= self.items_needed();
        items.truncate(limit_or_default(self.limit));
        Page { next: items.last().filter(|_| has_more).map(|last| name(last).into()), items }
    }
}
