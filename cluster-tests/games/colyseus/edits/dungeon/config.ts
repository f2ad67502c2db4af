// The settings of the dungeon.
export const HOUR = 3_600_000;
export const REWARD = 10;
export const BALANCE = { trapDamage: 7, restBonus: 3 };
