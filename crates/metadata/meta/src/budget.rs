//! Keeps each turn of the event loop short, whatever the size of the cluster. Work that grows with it is charged to a
//! budget, and continues in the next turn once that is spent.

/// The default budget per turn and kind of work. The unit is one lookup in the replicated state.
pub const TURN_BUDGET: usize = 4096;
/// This many entries of an index or a list cost one unit.
pub(crate) const ENTRIES_PER_UNIT: usize = 16;
/// This many small messages cost one unit.
pub(crate) const MESSAGES_PER_UNIT: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    limit: usize,
    spent: usize,
}

impl Budget {
    pub fn new(limit: usize) -> Budget {
        Budget { limit, spent: 0 }
    }
    pub fn left(&self) -> usize {
        self.limit.saturating_sub(self.spent)
    }
    pub fn is_spent(&self) -> bool {
        self.left() == 0
    }
    /// Charges one unit for work that is about to be done. Returns false if the budget was already spent.
    pub fn take(&mut self) -> bool {
        let has_unit = !self.is_spent();
        self.charge(usize::from(has_unit));
        has_unit
    }
    /// Charges work that has been done, even if it exceeds the budget.
    pub fn charge(&mut self, units: usize) {
        self.spent = self.spent.saturating_add(units);
    }
}

/// The budgets of one turn. They are separate so that no kind of work can starve another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budgets {
    /// For the messages of the backlog.
    pub messages: Budget,
    /// For serving the waiters of files.
    pub files: Budget,
    /// For marking chunks as suspect.
    pub suspects: Budget,
    /// For the census.
    pub census: Budget,
    /// For the leases of sessions that attach or end, and for the chunks that their fences have not reached.
    pub sessions: Budget,
}

impl Budgets {
    pub fn new(limit: usize) -> Budgets {
        let full = Budget::new(limit);
        Budgets { messages: full, files: full, suspects: full, census: full, sessions: full }
    }
    /// Returns true if work may have been left for the next turn.
    pub fn is_any_spent(&self) -> bool {
        [self.messages, self.files, self.suspects, self.census, self.sessions].iter().any(Budget::is_spent)
    }
}

/// The periodic work of a turn.
#[derive(Clone, Copy)]
pub(crate) enum Routine {
    Sweep,
    Count,
}

/// Moves periodic work out of a turn that is long already.
#[derive(Default)]
pub(crate) struct Spacing {
    pub is_long_turn: bool,
    was_postponed: [bool; 2],
}

impl Spacing {
    /// Never returns true twice in a row, so that nothing starves.
    pub fn postpones(&mut self, routine: Routine) -> bool {
        let was_postponed = &mut self.was_postponed[routine as usize];
        *was_postponed = self.is_long_turn && !*was_postponed;
        *was_postponed
    }

    /// Returns the latest result of [`Self::postpones`].
    pub fn was_postponed(&self, routine: Routine) -> bool {
        self.was_postponed[routine as usize]
    }
}

/// The large collections of a former leader, which are freed a few entries at a time.
#[derive(Default)]
pub(crate) struct Discarded(Vec<Box<dyn Iterator<Item = ()> + Send>>);

impl Discarded {
    pub fn add(&mut self, collection: impl IntoIterator<IntoIter: Send + 'static, Item: 'static>) {
        self.0.push(Box::new(collection.into_iter().map(drop)));
    }
    pub fn free_some(&mut self) {
        self.0.retain_mut(|entries| entries.nth(TURN_BUDGET).is_some());
    }
}
