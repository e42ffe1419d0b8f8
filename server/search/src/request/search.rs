//! The options of `FT.SEARCH`.

use std::sync::Arc;

use nuthatch_proto::resp::Args;

use super::{Common, Limits, Output, Page, Request, Sort, Source, direction, unknown_property};
use crate::error::{Result, invalid};
use crate::schema::{Options, Schema};
use crate::value::Direction;
use crate::words::Words;

/// The last hit that a page may reach.
const RESULTS_MAX: usize = 1_000_000;

impl Request {
    /// Parses what follows `FT.SEARCH index`.
    pub fn search(schema: Arc<Schema>, args: Args<'_>, limits: Limits) -> Result<Self> {
        let (mut common, mut words) = Common::new(args, limits)?;
        let mut page =
            Page { resort: None, offset: 0, count: 10, has_fields: true, score: None, sort_key: None };
        let (mut returned, mut sort_by, mut with_scores, mut with_sort_keys) = (None, None, false, false);
        while let Some(option) = words.keyword() {
            match option.as_str() {
                "NOCONTENT" => page.has_fields = false,
                "WITHSCORES" => with_scores = true,
                "WITHSORTKEYS" => with_sort_keys = true,
                "RETURN" => returned = Some(words.list(&option)?),
                "SORTBY" => sort_by = Some((words.value(&option)?, direction(&mut words))),
                "LIMIT" => (page.offset, page.count) = (words.number(&option)?, words.number(&option)?),
                _ => common.parse_option(&option, &mut words)?,
            }
        }
        let mut request = common.into_request(schema)?;
        let end = if page.count == 0 { 0 } else { page.offset.saturating_add(page.count) };
        if end.min(request.keep) > RESULTS_MAX {
            return invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}"));
        }
        let sort_by = sort_by.map(|(name, direction)| (name.strip_prefix(b"@").unwrap_or(name), direction));
        page.has_fields &= returned.is_none_or(|list| !list.0.is_empty());
        match returned {
            _ if !page.has_fields => {}
            Some(list) => request.show_returned(list)?,
            None => request.show_all(sort_by.map(|(name, _)| name))?,
        }
        let sort = sort_by.map(|(name, direction)| request.sort(name, direction)).transpose()?;
        page.sort_key = with_sort_keys.then_some(sort.map(|sort| sort.column));
        request.rank = request.by_distance()?.or(sort);
        if request.rank.is_none() && end > 0 {
            request.rank = Some(Sort {
                column: request.add_column(None, Source::Score)?,
                direction: Direction::Descending,
            });
        }
        page.score = with_scores.then(|| request.add_column(None, Source::Score)).transpose()?;
        page.resort = sort.filter(|_| sort != request.rank);
        if page.resort.is_none() || end == 0 {
            request.keep = request.keep.min(end);
        }
        request.output = Output::Page(page);
        Ok(request)
    }

    /// The source of a field as it is stored.
    fn stored(&self, name: &[u8]) -> Source {
        match self.source(name) {
            Some(Source::Number(field)) => Source::Text(self.schema.fields[field].identifier.clone()),
            source => source.unwrap_or_else(|| Source::Text(name.to_vec())),
        }
    }

    fn show_returned(&mut self, mut list: Words<'_>) -> Result<()> {
        while let Some(field) = list.next() {
            let name = if list.accept("AS") { list.value("AS")? } else { field };
            self.add_column(Some(name), self.stored(field))?;
        }
        Ok(())
    }

    fn show_all(&mut self, sorted_by: Option<&[u8]>) -> Result<()> {
        self.loads_all = true;
        self.show_distances()?;
        if let Some(name) = sorted_by {
            self.add_column(Some(name), self.stored(name))?;
        }
        Ok(())
    }

    fn sort(&mut self, name: &[u8], direction: Direction) -> Result<Sort> {
        let options =
            self.schema.field(name).map_or(Options::empty(), |field| self.schema.fields[field].options);
        let folds =
            options.contains(Options::SORTABLE) && !options.intersects(Options::UNF | Options::CASESENSITIVE);
        let source = match self.source(name) {
            Some(Source::Text(identifier)) if folds => Source::Folded(identifier),
            source => source.ok_or_else(|| unknown_property(name))?,
        };
        Ok(Sort { column: self.add_column(None, source)?, direction })
    }
}
