// The constant lists of the card game.
export interface Card {
  id: string;
  worth: number;
}

export const CARDS: Card[] = [
  { id: "two", worth: 2 },
  { id: "three", worth: 3 },
  { id: "five", worth: 5 },
  { id: "seven", worth: 7 },
  { id: "jack", worth: 11 },
  { id: "queen", worth: 13 },
  { id: "king", worth: 17 },
  { id: "ace", worth: 19 },
];

export const SUITS = ["clubs", "hearts", "spades"] as const;
