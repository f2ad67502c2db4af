// The enums of the dungeon.
export enum Element {
  Fire,
  Ice,
  Poison,
}

export const enum Phase {
  Lobby,
  Explore,
  Boss,
}

export enum Stance {
  Calm = "calm",
  Angry = "angry",
}
