import "./compare/fixed.mjs";
