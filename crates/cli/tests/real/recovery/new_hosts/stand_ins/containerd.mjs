// Stand-in for containerd. It gives each gRPC call an empty reply, or "unimplemented" while its CRI plugin is disabled.
import { existsSync, mkdirSync } from "node:fs";
import { createServer } from "node:http2";

const OK = 0;
const UNIMPLEMENTED = 12;
const EMPTY_MESSAGE = Buffer.alloc(5);

mkdirSync("/run/containerd");
const server = createServer((request, response) => {
  const isDisabled = existsSync("/run/cri-is-disabled");
  request.resume().on("end", () => {
    response.setHeader("content-type", "application/grpc");
    response.addTrailers({ "grpc-status": isDisabled ? UNIMPLEMENTED : OK });
    response.end(isDisabled ? "" : EMPTY_MESSAGE);
  });
});
server.listen("/run/containerd/containerd.sock");
