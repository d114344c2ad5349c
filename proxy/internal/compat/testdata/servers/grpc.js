// A gRPC server that takes the tenant from the metadata, and stores each edit.
import grpc from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { append } from './journal.js';

const { Journal } = grpc.loadPackageDefinition(loadSync('journal.proto'));
const tenantOf = (call) => call.metadata.get('x-tenant')[0];

const server = new grpc.Server();
server.addService(Journal.service, {
  append(call, respond) {
    const receipt = append(tenantOf(call), call.request.edit);
    respond(null, receipt);
  },
  appendStream(call) {
    call.on('data', ({ edit }) => {
      const receipt = append(tenantOf(call), edit);
      call.write(receipt);
    });
    call.on('end', () => call.end());
  },
});

const address = `127.0.0.1:${process.env.PORT}`;
server.bindAsync(address, grpc.ServerCredentials.createInsecure(), (error) => {
  if (error) {
    throw error;
  }
});
