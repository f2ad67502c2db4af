//! The rules of the game.
//!
//! Knows neither the network nor the cluster. Invariant: a move that is sent twice counts once.

use serde::{Deserialize, Serialize};

const COLUMNS: usize = 7;
const ROWS: usize = 6;

/// A player's index. Seat 0 moves first.
pub type Seat = usize;

#[derive(Clone, Serialize, Deserialize)]
pub struct Player {
    pub name: String,
    /// The secret with which the browser returns to its seat.
    pub token: String,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Move {
    /// How many moves came before this one.
    pub turn: usize,
    pub column: usize,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Board {
    /// The pieces of each column, from the bottom up.
    pub columns: [Vec<Seat>; COLUMNS],
    pub turn: usize,
    pub is_over: bool,
    pub winner: Option<Seat>,
}

impl Board {
    /// Makes a move. Returns `false` if it is illegal.
    pub fn play(&mut self, seat: Seat, Move { turn, column }: Move) -> bool {
        let has_space = self.columns.get(column).is_some_and(|pieces| pieces.len() < ROWS);
        if self.is_over || turn != self.turn || seat != turn % 2 || !has_space {
            return false;
        }
        self.columns[column].push(seat);
        self.turn += 1;
        self.winner = self.completes_four(seat, column).then_some(seat);
        self.is_over = self.winner.is_some() || self.turn == COLUMNS * ROWS;
        true
    }

    /// Ends the match as a loss for the player whose turn it is.
    pub fn forfeit(&mut self) {
        (self.is_over, self.winner) = (true, Some(1 - self.turn % 2));
    }

    /// Returns `true` if the top piece of `column` is in a line of four.
    fn completes_four(&self, seat: Seat, column: usize) -> bool {
        let row = self.columns[column].len() - 1;
        let piece = |right: isize, up: isize| {
            self.columns.get(column.checked_add_signed(right)?)?.get(row.checked_add_signed(up)?)
        };
        let run = |x: isize, y: isize| {
            (1..4).take_while(|step| piece(x * step, y * step) == Some(&seat)).count()
        };
        [(1, 0), (0, 1), (1, 1), (1, -1)].into_iter().any(|(x, y)| run(x, y) + run(-x, -y) >= 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn played(columns: &str) -> Board {
        let mut board = Board::default();
        for (turn, digit) in columns.bytes().enumerate() {
            assert!(board.play(turn % 2, Move { turn, column: usize::from(digit - b'0') }));
        }
        board
    }

    #[test]
    fn four_in_each_direction_win() {
        for columns in ["0101010", "0011332", "01122323363", "65544343303"] {
            assert_eq!(played(&columns[..columns.len() - 1]).winner, None, "{columns}");
            assert_eq!(played(columns).winner, Some(0), "{columns}");
        }
    }

    #[test]
    fn move_against_the_rules_changes_nothing() {
        let mut board = played("000000");
        for (seat, turn, column) in [(0, 6, 0), (0, 6, 7), (1, 6, 1), (0, 4, 1)] {
            assert!(!board.play(seat, Move { turn, column }));
        }
        board.forfeit();
        assert!(!board.play(0, Move { turn: 6, column: 1 }));
        assert_eq!((board.turn, board.winner), (6, Some(1)));
    }
}
