// The pool alone loads much faster than all of undici, and installs no global dispatcher.
declare module "undici/lib/dispatcher/pool.js" {
  export { Pool as default } from "undici";
}
