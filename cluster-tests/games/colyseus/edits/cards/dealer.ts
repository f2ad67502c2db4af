// A class of the card game with a private field.
export class Dealer {
  #tips = 0;
  dealt = 0;

  tip(amount: number) {
    this.#tips += amount;
  }

  onCard() {
    this.dealt++;
  }

  summary() {
    return `${this.dealt} dealt, ${this.#tips} in tips`;
  }
}
