package replica

// OpService asks where a member offers a service. The request is a read request whose key is the
// name of the service. The answer is a reply head and then the address, empty if there is none.
const OpService Op = 51
