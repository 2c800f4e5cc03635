'use strict';
const platform = `${process.platform}-${process.arch}`;
const name = `waybill-server-${platform}`;

try {
  exports.path = require.resolve(`${name}/waybill`);
} catch (cause) {
  const message = name in require('./package.json').peerDependenciesMeta
    ? `the package ${name} is missing: install it beside waybill-server`
    : `waybill-server has no program for ${platform}: run Waybill in a container`;
  throw new Error(message, { cause });
}
