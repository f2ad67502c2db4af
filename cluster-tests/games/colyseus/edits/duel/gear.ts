// The constants and classes of the duel.
export const BOW = { reach: 30 };
export const SLING = { reach: 12 };

export class Knight {
  greet() {
    return "for the king";
  }
}

export class Thief {
  greet() {
    return "your purse";
  }
}
